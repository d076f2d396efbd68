"""Reads the YAML files of etcd and Kubernetes as those programs do."""

import json
from contextlib import suppress
from pathlib import Path
from typing import Any

from kvorum.errors import ConfigError
lazy from kvorum.golang.yaml import YamlError, load_yaml


def parse_mapping(content: bytes, name: str) -> dict[str, Any]:
    """Return the first document, which is all that etcd and Kubernetes read.

    Raises:
        ConfigError: it is no YAML mapping. The text starts with `name`.
    """
    try:
        document = load_yaml(content)
    except YamlError as error:
        raise ConfigError(f"{name}, {error.located}") from None
    if not isinstance(document, dict | None):
        raise ConfigError(f"{name} is not a YAML mapping")
    return document or {}


def parse_object(content: bytes, name: str) -> dict[str, Any]:
    """Like `parse_mapping`, for a Kubernetes object.

    Kubernetes parses what starts with a brace as JSON, and not all JSON is YAML: an escaped
    surrogate pair is not.

    Source: k8s.io/apimachinery, pkg/util/yaml, `ToJSON`.
    """
    text = content.decode(errors="replace")
    if text.lstrip().startswith("{"):
        with suppress(ValueError, RecursionError):
            return dict(json.loads(text))
    return parse_mapping(content, name)


def read_manifest(path: Path) -> dict[str, Any]:
    """Return what the kubelet reads from a file. Raises OSError or ConfigError."""
    return parse_object(path.read_bytes(), str(path))
