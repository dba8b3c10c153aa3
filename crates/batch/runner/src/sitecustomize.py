# Makes Python import from an item's copy what it would import from the uploaded directory.
# The runner prepends ROOTS and COPY. Unlike entries in PYTHONPATH, this keeps the search order,
# and it covers the editable installs that have a finder of their own.
import os
import sys
from importlib.util import spec_from_file_location


def is_within(path, directory):
    return (path + "/").startswith(directory + "/")


def relocate(path):
    if not os.path.isabs(path):
        return path
    real = os.path.realpath(path)
    for root in ROOTS:
        is_kept = any(is_within(real, kept) and is_within(kept, root) for kept in KEPT)
        if is_within(real, root) and not is_kept:
            return COPY + real[len(root):]
    return path


class RelocatingFinder:
    @classmethod
    def find_spec(cls, name, path=None, target=None):
        later = sys.meta_path[sys.meta_path.index(cls) + 1:]
        specs = (each.find_spec(name, path, target) for each in later if hasattr(each, "find_spec"))
        spec = next(filter(None, specs), None)
        if spec is None:
            return None
        if not spec.has_location:
            portions = list(spec.submodule_search_locations or ())
            relocated = [relocate(portion) for portion in portions]
            if relocated != portions:
                spec.submodule_search_locations = relocated
            return spec
        origin = relocate(spec.origin)
        if origin == spec.origin:
            return spec
        if not os.path.exists(origin):
            raise ModuleNotFoundError(spec.origin + " is not among the uploaded files", name=name)
        return spec_from_file_location(name, origin)


KEPT = [os.path.realpath(path) for path in (COPY, sys.prefix, sys.base_prefix)]
sys.path.remove(os.path.dirname(__file__))
sys.path[:] = [relocate(path) if os.path.exists(relocate(path)) else path for path in sys.path]
sys.meta_path.insert(0, RelocatingFinder)

# Runs the module that this one hides. Python ignores the error if there is none.
del sys.modules["sitecustomize"]
import sitecustomize
