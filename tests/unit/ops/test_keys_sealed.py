from random import Random

from kvorum.ops.keys import sealed


def test_appends_between_reads_overwrite_nothing(monkeypatch):
    monkeypatch.setattr(sealed, "MEMORY_BYTES_MAX", 20_000)
    random, stored = Random(1), {}
    with sealed.SealedFile() as file:
        for _ in range(300):
            for _ in range(random.randint(1, 3)):
                content = random.randbytes(random.choice((1, 200, 5000)))
                stored[file.append(content)] = content
            place = random.choice(list(stored))
            assert file.read_at(*place) == stored[place]
        assert {place: file.read_at(*place) for place in stored} == stored
