"""Metric families (name, type, labels, buckets) and the types of their values."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

from kvorum.base.histogram import Histogram


class Kind(Enum):
    """Prometheus metric types, by their names in the text format."""

    COUNTER = "counter"
    GAUGE = "gauge"
    HISTOGRAM = "histogram"
    SUMMARY = "summary"


@dataclass(frozen=True, slots=True)
class Family:
    """A metric family. Types are etcd's, even where they are odd (gauges named `_total`)."""

    name: str
    kind: Kind
    help: str
    labels: tuple[str, ...] = ()
    """In alphabetical order, as they are exported."""
    bounds: tuple[float, ...] = ()
    """Upper bounds of a histogram's buckets."""


class Summary(NamedTuple):
    """The quantiles, sum and count of a summary."""

    quantiles: tuple[tuple[float, float], ...]
    sum: float
    number: int


Value = float | Histogram | Summary
Labelled = Mapping[tuple[str, ...], Value]
"""Values by label values. If empty, the family is not exported."""
Values = Mapping[str, Value | Labelled]
"""Values by family name."""


def counter(name: str, text: str, *labels: str) -> Family:
    return Family(name, Kind.COUNTER, text, labels)


def gauge(name: str, text: str, *labels: str) -> Family:
    return Family(name, Kind.GAUGE, text, labels)


def histogram(name: str, bounds: tuple[float, ...], text: str, *labels: str) -> Family:
    return Family(name, Kind.HISTOGRAM, text, labels, bounds)
