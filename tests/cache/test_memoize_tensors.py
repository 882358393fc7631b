"""PyTorch tensors as arguments. A stand-in for PyTorch has the same pickles, with an address in them."""

import subprocess
import sys

from tests.support.instance import running_instance

TORCH = """
import numpy

strided = contiguous_format = uint8 = "constant"

class Storage:
    device = "cpu"

    def __init__(self, array):
        self.array, self.dtype = array, array.dtype.name

    def __reduce__(self):
        return tuple, ((id(self.array), self.array.tobytes()),)

class Tensor:
    __slots__ = ("array", "requires_grad", "grad", "__dict__")
    layout, is_meta, is_nested, is_leaf = strided, False, False, True

    def __init__(self, array, requires_grad=False, grad=None):
        self.array, self.requires_grad, self.grad = numpy.asarray(array), requires_grad, grad

    def __reduce_ex__(self, protocol):
        base = self.array if self.array.base is None else self.array.base
        return tuple, ((Storage(base), self.array.shape, self.array.strides, self.requires_grad),)

    def __str__(self): return "tensor(...)"
    def __array__(self): return self.array
    def detach(self): return Tensor(self.array)
    def clone(self, memory_format): return Tensor(self.array.copy())
    def set_(self, storage): return Tensor(storage.array.ravel().view("u1"))
    def cpu(self): return self
    def numpy(self): return self.array

def empty(size, dtype, device): return Tensor([])
def is_storage(value): return isinstance(value, Storage)
"""

PROGRAM = """
import dataclasses, sys, types
import numpy as np
import shmcache
from torch import Tensor

class Parameter(Tensor):
    pass

@dataclasses.dataclass
class Batch:
    inputs: Tensor

def tensors():
    base, named = np.arange(4), Tensor([0, 1])
    named.name = "x"
    views = base, base[:2], base[2:], base[::2], base.reshape(2, 2), base.reshape(2, 2).T, base.view("f8")
    with_gradients = Tensor([0, 1], False, Tensor([1, 2])), Tensor([0, 1], False, Tensor([1, 1]))
    return [*map(Tensor, views), *with_gradients, named, Parameter([0, 1]), Parameter([0, 2])]

def load(value):
    print("load")

cache = shmcache.Cache(sys.argv[1])
by_arguments = cache.memoize(version=1)(load)
by_pattern = cache.memoize(version=1, key="p:{value}")(load)
kept = tensors() + tensors()
for tensor in [*kept, Tensor([2, 3])]:
    for value in (tensor, {"x": [tensor]}, Batch(tensor), types.SimpleNamespace(x=tensor)):
        by_arguments(value)
try:
    by_arguments(Tensor([0, 1], True))
except shmcache.errors.DataError as error:
    assert "requires_grad" in str(error)
for values in sys.argv[2:]:
    by_pattern(Tensor(list(values.encode())))
"""


def test_equal_tensors_give_one_load_in_all_processes_and_different_ones_never(tmp_path):
    (tmp_path / "torch.py").write_text(TORCH)
    (tmp_path / "program.py").write_text(PROGRAM)

    def loads(*texts):
        command = [sys.executable, tmp_path / "program.py", instance.url, *texts]
        return subprocess.check_output(command, text=True).count("load")

    with running_instance(workers=1) as instance:
        assert loads("a", "a") == 12 * 4 + 1
        assert loads("a") == 0
        assert loads("b") == 1
