"""Creates and marks objects in the labels of their keys, while the cluster version is below 9."""

from collections.abc import Awaitable, Callable
from contextlib import suppress

from google.protobuf.duration_pb2 import Duration
from google.protobuf.field_mask_pb2 import FieldMask

from qkms.v1 import key_pb2 as pb
from qkms_node.api.call import new_id
from qkms_node.api.caller import Caller
from qkms_node.api.catalog import Api
from qkms_node.api.convert.kmip_objects import NAME, REPLACES
from qkms_node.api.handlers.kmip_objects import Material
from qkms_node.errors import QkmsError

MIN_STALENESS = Duration(nanos=1_000_000)


class LabelledObjects:
    """Each method takes several calls. They raise QkmsError."""

    def __init__(self, api: Api) -> None:
        self._api = api
        self._call = api.pipeline.call

    async def create(self, caller: Caller, uid: str, labels: dict[str, str], replaces: str) -> None:
        """Creates a key, which takes over the name of the object that it `replaces`."""
        labels = labels | ({REPLACES: replaces} if replaces else {})
        request = pb.CreateKeyRequest(key_id=uid, algorithm=pb.AES_256_GCM, exportable=True, labels=labels)
        await self._call(caller, self._api.objects.create_in_labels, request)
        if replaces:
            await self.relabel(caller, replaces, _remove_name)

    async def register(
        self,
        caller: Caller,
        uid: str,
        labels: dict[str, str],
        material: bytes,
        undo: Callable[[], Awaitable[None]],
    ) -> None:
        """Imports the caller's key. It gets its labels last, so an interrupted call blocks no name."""
        api = self._api
        creation = pb.CreateKeyRequest(
            key_id=uid,
            algorithm=pb.AES_256_GCM,
            exportable=True,
            labels=labels,
            skip_initial_version=True,
            max_staleness=MIN_STALENESS,  # lets the first version become active at once
        )
        await self._call(caller, api.objects.create_in_labels, creation)
        name = f"keys/{uid}"
        version = api.objects.name_version(uid)
        opening = pb.GetImportParametersRequest(request_id=new_id(), name=name, method=pb.MLKEM768_AES_KWP)
        opened = (await self._call(caller, api.import_export.GetImportParameters, opening)).parameters
        await self._call(caller, api.objects.import_material, Material(opened.name, opened.public_key, material))
        validation = pb.ValidateVersionRequest(request_id=new_id(), name=version)
        await self._call(caller, api.staging.ValidateVersion, validation)
        activation = pb.ActivateVersionRequest(request_id=new_id(), name=version, expected_primary_version=0)
        await self._call(caller, api.staging.ActivateVersion, activation)
        mask = FieldMask(paths=["max_staleness", "labels"])
        try:
            update = pb.UpdateKeyRequest(key=pb.Key(name=name, labels=labels), update_mask=mask)
            await self._call(caller, api.objects.label, update)
        except QkmsError as error:
            if error.code == "KEY_EXISTS":
                with suppress(QkmsError):  # the caller may lack the permission
                    await undo()
            raise

    async def relabel(self, caller: Caller, uid: str, change: Callable[[dict[str, str]], dict[str, str]]) -> None:
        """Changes labels, unless somebody else changes the key at the same time."""
        key = (await self._call(caller, self._api.keys.GetKey, pb.GetKeyRequest(name=f"keys/{uid}"))).key
        changed = pb.Key(name=key.name, etag=key.etag, labels=change(dict(key.labels)))
        request = pb.UpdateKeyRequest(request_id=new_id(), key=changed, update_mask=FieldMask(paths=["labels"]))
        await self._call(caller, self._api.keys.UpdateKey, request)


def _remove_name(labels: dict[str, str]) -> dict[str, str]:
    return {label: value for label, value in labels.items() if not label.startswith(f"{NAME}-")}
