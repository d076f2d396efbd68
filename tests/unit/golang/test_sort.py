"""`go_sorted` against the Go toolchain's `sort.Sort`."""

import json
import shutil
from random import Random

import pytest

from kvorum.golang.sort import _Sorter, go_sorted
from tests.support.programs import run_program
from tests.support.seeds import SEED, seeds

PROGRAM = """
package main

import (
	"encoding/json"
	"os"
	"sort"
)

type pairs [][2]int

func (p pairs) Len() int           { return len(p) }
func (p pairs) Less(i, j int) bool { return p[i][0] < p[j][0] }
func (p pairs) Swap(i, j int)      { p[i], p[j] = p[j], p[i] }

func main() {
	var lists []pairs
	json.NewDecoder(os.Stdin).Decode(&lists)
	for _, list := range lists {
		sort.Sort(list)
	}
	json.NewEncoder(os.Stdout).Encode(lists)
}
"""


def random_keys(random):
    size, kinds = random.choice((5, 13, 30, 49, 50, 200)), random.choice((2, 5, 40, 250))
    keys = [random.randrange(kinds) for _ in range(size + random.randrange(3))]
    shape = random.randrange(5)
    if shape:
        keys.sort(reverse=shape == 1)
    if shape == 2:
        keys.append(random.randrange(kinds))  # as a grant does
    elif shape == 3:
        keys = keys[::2] + keys[::-2]
    elif shape == 4:
        for _ in range(random.randrange(8)):
            keys[random.randrange(size)] = random.randrange(kinds)
    return keys


@pytest.mark.extended
def test_go_sorted_orders_ties_as_go_does(tmp_path):
    if shutil.which("go") is None:
        pytest.skip("no Go")
    (tmp_path / "main.go").write_text(PROGRAM)
    for seed in seeds(1):
        random = Random(seed)
        lists = [[[key, at] for at, key in enumerate(random_keys(random))] for _ in range(1500)]
        done = run_program(
            "go",
            "run",
            "-trimpath",
            "main.go",
            input=json.dumps(lists),
            cwd=tmp_path,
            env={"CGO_ENABLED": "0"},
            check=True,
        )
        for given, expected in zip(lists, json.loads(done.stdout), strict=True):
            assert go_sorted(given, key=lambda pair: bytes(pair[:1])) == expected


def test_heapsort_fallback_sorts():
    random = Random(SEED)
    for _ in range(100):
        keys = [bytes([key]) for key in random_keys(random)]
        sorter = _Sorter(list(keys))
        sorter.sort(0, len(keys), budget=0)
        assert [keys[at] for at in sorter.order] == sorted(keys)
