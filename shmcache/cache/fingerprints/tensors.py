"""The content of a PyTorch tensor. Its own pickle has a memory address, and a view's whole base."""

import sys
from typing import Any

from ...errors import DataError


def is_tensor(kind: type) -> bool:
    return any(base.__name__ == "Tensor" and base.__module__ == "torch" for base in kind.__mro__)


def tensor_state(tensor: Any) -> object:
    """What the tensor's pickle holds, with its class and gradient. None for a tensor without data."""
    if tensor.requires_grad:
        raise DataError(
            "a tensor with requires_grad cannot be memoized, because a hit has no autograd graph: "
            "pass tensor.detach()"
        )
    if tensor.is_meta:
        return None
    torch, compact = sys.modules["torch"], tensor
    if type(tensor) is torch.Tensor and tensor.layout == torch.strided and not tensor.is_nested:
        compact = tensor.detach().clone(memory_format=torch.contiguous_format)
    gradient = tensor.grad if tensor.is_leaf or tensor.retains_grad else None
    content = _with_bytes(compact.__reduce_ex__(4), torch)
    return type(tensor).__qualname__, content, tensor.requires_grad, tensor.is_leaf, gradient, vars(tensor)


def _with_bytes(part: Any, torch: Any) -> object:
    """Replaces each storage by its content."""
    if type(part) is tuple:
        return tuple(_with_bytes(item, torch) for item in part)
    if not torch.is_storage(part):
        return part
    storage = getattr(part, "_untyped_storage", part)
    data = torch.empty(0, dtype=torch.uint8, device=storage.device).set_(storage)
    return getattr(part, "dtype", None), str(storage.device), data.cpu().numpy()
