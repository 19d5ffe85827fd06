"""The requests of Juniper's devices, which name a size `key_size` when they draw and when they collect."""

import base64


async def check_key_size(master, draw_at, slave, collect_at):
    assert (await master.get(f"{draw_at}/enc_keys?key_size=128&size=256")).status_code == 400
    [key] = (await master.get(f"{draw_at}/enc_keys?key_size=128")).json()["keys"]
    assert len(base64.b64decode(key["key"])) == 16
    collect = f"{collect_at}/dec_keys?key_ID={key['key_ID']}&key_size="
    refused = await slave.get(f"{collect}256")
    assert (refused.status_code, "128 bits" in refused.json()["message"]) == (400, True)
    assert (await slave.get(f"{collect}128")).json()["keys"][0]["key"] == key["key"]
