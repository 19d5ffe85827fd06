"""Callbacks from OpenSSL into Python that work in a process without writable and executable memory.

Those of cffi, and so all of pyOpenSSL's, raise MemoryError under systemd's MemoryDenyWriteExecute or SELinux.
Those of ctypes come from libffi's allocator, which maps its code read-only.
"""

from collections.abc import Callable
from typing import Any

from cryptography.hazmat.bindings.openssl.binding import Binding

_ffi: Any = Binding.ffi
_closures: list[object] = []


def create_callback(signature: str, function: Callable[..., int], error: int) -> Any:
    """Returns a cffi pointer to `function`, which is never freed. It returns `error` if `function` raises.

    `signature`: a C function pointer, whose result and arguments are pointers, `int`, `unsigned int` or `size_t`.
    """
    import ctypes  # only servers need it, and some builds of Python lack it

    pointer = _ffi.typeof(signature)
    integers = {"int": ctypes.c_int, "unsigned int": ctypes.c_uint, "size_t": ctypes.c_size_t}

    def call(*values: int | None) -> int:
        try:
            pairs = zip(pointer.args, values, strict=True)
            return function(*(_ffi.cast(kind, one or 0) if kind.kind == "pointer" else one for kind, one in pairs))
        except BaseException:  # ctypes would return an undefined value
            return error

    kinds = (pointer.result, *pointer.args)
    closure = ctypes.CFUNCTYPE(*(ctypes.c_void_p if k.kind == "pointer" else integers[k.cname] for k in kinds))(
        call
    )
    _closures.append(closure)
    return _ffi.cast(pointer, ctypes.cast(closure, ctypes.c_void_p).value)
