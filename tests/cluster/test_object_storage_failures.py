"""A cluster whose object storage rejects uploads, or is taken over by another cluster."""

import obstore
from obstore.exceptions import PermissionDeniedError
from obstore.store import MemoryStore

from graft.storage.blobs.objects import ObjectBlobs
from tests.cluster.test_files import MAKE, members
from tests.support.waiting import until


async def test_a_rejected_upload_fails_the_step_and_undoes_it(tmp_path, monkeypatch):
    def deny(*_, **__):
        raise PermissionDeniedError("403 Forbidden: <Code>AccessDenied</Code>")

    shared = ObjectBlobs(MemoryStore(), "memory")
    monkeypatch.setattr(obstore, "put", deny)
    monkeypatch.setattr("graft.member.cluster.shared_files.RETRY_SECONDS", 0.01)
    async with members(tmp_path, shared) as cluster:
        flow = MAKE + f"undo = {{ run = 'touch {tmp_path}/undone' }}"
        run_id = await cluster.start(flow, cluster["b"], then="true")
        result = await cluster.end(cluster["b"], run_id)
        assert "AccessDenied" in str(result.error)
        assert (tmp_path / "undone").exists()


async def test_a_former_owner_stops_uploading(tmp_path):
    store = MemoryStore()
    async with members(tmp_path, ObjectBlobs(store, "memory")) as cluster:
        await cluster.end(cluster["b"], await cluster.start(MAKE, cluster["b"], then="true"))
        store.put("owner", b"successor")
        await cluster.start(MAKE, cluster["b"], then="echo more >> made")
        await until(lambda: any("belongs to the cluster successor" in text for text in cluster.told))
        assert len(store.list().collect()) == 2
