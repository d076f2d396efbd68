"""Members of both database layouts in one cluster, which split even small values."""

from kvorum.storage import Backend, bulk
from kvorum.storage.layouts import SPLIT, WHOLE, Splitter
from tests.simulation.world.kernel import Kernel
from tests.simulation.world.seams import Patches

PAGE_BYTES = 96


def install(patches: Patches, kernel: Kernel) -> None:
    create_splitter, create_writer = Splitter.__init__, bulk.BulkWriter.__init__
    rng = kernel.rng("layouts")

    def new_writer(self, path, **options):
        if path.name == "db.tmp.new":
            options["layout"] = rng.choice((SPLIT, SPLIT, WHOLE))
        create_writer(self, path, **options)

    def keeping_layout(switch):
        def checked(backend, other):
            before = backend.layout
            switch(backend, other)
            assert backend.layout == before, "a member has changed its layout"

        return checked

    patches.set(Splitter, "__init__", lambda *first: create_splitter(*first[:-1], PAGE_BYTES))
    patches.set(bulk.BulkWriter, "__init__", new_writer)
    for name in ("replace", "take_over"):
        patches.set(Backend, name, keeping_layout(getattr(Backend, name)))
