"""Applies and exports setup files, with the calls for keys, policies, roles, tenants and issuers."""

# Generated from aio/setup.py by `make sync-client`: edit that file.
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from qkms_client import errors as e
from qkms_client.sync.access import AccessCalls
from qkms_client.sync.issuers import IssuerCalls
from qkms_client.sync.keys import KeyCalls
from qkms_client.sync.logins import LoginCalls
from qkms_client.sync.tenants import TenantCalls
from qkms_client.types.setup import SetupPlan, SetupStep

_PAGE_SIZE = 500
_MISSING = (e.IssuerNotFound, e.KeyNotFound, e.TenantNotFound)


class SetupCalls(KeyCalls, AccessCalls, TenantCalls, LoginCalls, IssuerCalls):
    """Setup files, which declare a service's keys and access. `timeout` applies to each call to the cluster."""

    def plan_setup(self, files: str | Path | Sequence[str | Path], *, timeout: float | None = None) -> SetupPlan:
        """Compares setup files with the cluster, and changes nothing.

        Args:
            files: One file, or several that count as one.

        Raises:
            SetupInvalid: A file is invalid, or wants a change that is impossible. The error names the field.
        """
        from qkms_client.setup import fields, planning, reading  # few programs need them

        paths = [files] if isinstance(files, str | Path) else files
        setup = reading.read_setup(map(Path, paths), self._find_trust_domain(timeout))
        present: dict[str, Any] = {}
        unlisted = []
        for kind in fields.FIELDS:
            try:
                present |= self._list_records(kind, setup.prefixes, timeout)
            except e.PermissionDenied:
                if kind in fields.OWNED and any(fields.kind_of(name) in fields.OWNED for name in setup.records):
                    raise
                unlisted.append(kind)
        notes = []
        if set(unlisted).intersection(fields.OWNED):
            present = {name: each for name, each in present.items() if fields.kind_of(name) not in fields.OWNED}
            notes.append("you may not list policies and roles, so any under the prefix stay in force")
        for name in setup.records:
            kind = fields.kind_of(name)
            if name not in present and (kind == "keys" or kind in unlisted):  # a listing may hide keys
                with suppress(*_MISSING):
                    present[name] = getattr(self, f"get_{fields.SINGULAR[kind]}")(name, timeout=timeout)
        return planning.plan_setup(setup, present, datetime.now(UTC), notes, self.principal)

    def apply_setup(
        self,
        setup: str | Path | SetupPlan | Sequence[str | Path],
        *,
        may_widen: bool = False,
        on_step: Callable[[SetupStep], object] | None = None,
        timeout: float | None = None,
    ) -> SetupPlan:
        """Makes the cluster match setup files, and returns what it has changed.

        It deletes the policies and roles under a file's prefix that the files lack. It never deletes a key. If the
        call fails half-way, repeat it with the files.

        Args:
            setup: One file, several files, or the result of `plan_setup`.
            may_widen: Accepts changes that widen access, such as a new role.
            on_step: Gets each write after it has taken effect.

        Raises:
            SetupInvalid: A file is invalid, or widens access without `may_widen`. Nothing was changed.
            EtagMismatch: Somebody has changed a record since it was compared.
        """
        from qkms_client.setup.fields import SINGULAR

        plan = setup if isinstance(setup, SetupPlan) else self.plan_setup(setup, timeout=timeout)
        for change in (each for each in plan.changes if each.widenings and not may_widen):
            raise e.SetupInvalid(f"{change.name} {change.widenings[0]}; to accept that, pass may_widen=True")
        etags = dict(plan.etags)
        for step in plan.steps:
            kind, _, record_id = step.name.partition("/")
            arguments: dict[str, Any] = {} if step.action == "create" else {"etag": etags[step.name]}
            if (kind, step.action) == ("issuers", "update"):
                arguments["may_widen"] = True
            write = getattr(self, f"{step.action}_{SINGULAR[kind]}")
            written = write(record_id, **step.arguments, **arguments, timeout=timeout)
            if step.action != "delete":
                etags[step.name] = written.etag
            if on_step is not None:
                on_step(step)
        return plan

    def export_setup(self, prefix: str, *, timeout: float | None = None) -> str:
        """Returns the text of a setup file with the present records. Applying it changes nothing.

        It has the keys that the caller may list, without KMIP objects, and no secrets. A comment names any other
        kind of record that the caller may not list.

        Args:
            prefix: The names to export, which the file then owns: `shop` selects `shop` and `shop.*`, and `*` all.

        Raises:
            SetupInvalid: The prefix is invalid, or has no records.
        """
        from qkms_client.setup import fields, reading, values, writing

        try:
            owned = reading.Setup([values.within("prefix", reading.check_prefix, prefix)])
            domain = self._find_trust_domain(timeout)
            found: dict[str, Any] = {}
            comments = ""
            for kind in fields.FIELDS:
                try:
                    found |= self._list_records(kind, [prefix], timeout)
                except e.PermissionDenied:
                    comments += f"# This file lacks the {kind}, which its author may not list.\n"
            if not (records := {name: each for name, each in found.items() if owned.owns(name)}):
                raise ValueError(f"nothing that you may list is under the prefix {prefix}")
            return comments + writing.write_setup(prefix, records, domain)
        except ValueError as error:
            raise e.SetupInvalid(str(error)) from None

    def _find_trust_domain(self, timeout: float | None) -> str:
        if self.profile.login is not None:
            self.login(timeout=timeout)
        return self.principal.split("/")[2] if self.principal.startswith("spiffe://") else ""

    def _list_records(self, kind: str, prefixes: Sequence[str], timeout: float | None) -> dict[str, Any]:
        """Returns the keys that begin with the prefixes, or all records of another kind."""
        if kind != "keys":
            paging = {} if kind == "issuers" else {"page_size": _PAGE_SIZE}
            return {each.name: each for each in getattr(self, f"list_{kind}")(**paging, timeout=timeout)}
        return {
            key.name: key
            for prefix in dict.fromkeys(prefixes)
            for key in self.list_keys(prefix=prefix.strip("*"), page_size=_PAGE_SIZE, timeout=timeout)
            if key.kmip is None and key.erase_time is None
        }
