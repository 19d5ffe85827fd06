"""Describes an unexpected exception without its text, which may hold a secret."""


def fault(error: BaseException) -> dict[str, str]:
    """Returns the exception's type and location, as fields for the log. A group stands for its first exception.

    If a library has raised it, the location also names the last line of qkms, as in
    `ipaddress.py:54 from eviction.py:152`.
    """
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    last = "?"
    own = ""
    trace = error.__traceback__
    while trace is not None:
        frame = trace.tb_frame
        last = f"{frame.f_code.co_filename.rpartition('/')[2]}:{trace.tb_lineno}"
        if frame.f_globals.get("__name__", "").startswith("qkms"):
            own = last
        trace = trace.tb_next
    return {"kind": type(error).__name__, "where": last if own in ("", last) else f"{last} from {own}"}


def describe_fault(error: BaseException) -> str:
    """Returns the same as text, such as `KeyError at mesh.py:80`."""
    return "{kind} at {where}".format(**fault(error))
