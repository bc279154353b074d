"""The deployment methods of `graft.Client`."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any

import trio

from graft.api.bundle_contents import BundleContents, SentBundle
from graft.api.deployed_flows import CompiledFlow, package_flow, with_bundle
from graft.api.deployments import Deploy, DeploymentSummary, DeploymentView
from graft.api.wire import unpack
from graft.client.asyncio_support import supports_asyncio
from graft.client.bundles import send_files
from graft.client.calls import call_since
from graft.client.cluster import ClusterClient
from graft.client.starts import retention_message
from graft.engine.commands import SINCE, DeployFlow
from graft.plan.deployment import encode_schedule, encode_trigger
from graft.transport.proto import graft_pb2 as pb


@supports_asyncio
class DeploymentClient(ClusterClient):
    """Deployed flows and their versions."""

    async def _call_deployments(self, method: str, request: Any) -> Any:
        return await call_since(self._call, SINCE[DeployFlow], partial(self._call, "Workflows", method, request))

    async def send_files(self, contents: BundleContents) -> SentBundle:
        """Upload files that were already collected. Otherwise like `send_bundle`."""
        return await send_files(self._call, contents)

    async def deployments(self, *, stale: bool = False) -> Sequence[DeploymentSummary]:
        """List the deployed flows by name."""
        reply = await self._call_deployments("Deployments", pb.DeploymentsRequest(read=self._call.consistency(stale)))
        return tuple(unpack(DeploymentSummary, message) for message in reply.deployments)

    async def deployment(self, name: str, version: int = 0, *, stale: bool = False) -> DeploymentView:
        """Return a deployed flow with the content of `version`, or of the current version by default.

        Raises:
            UnknownFlow: If the flow or the version does not exist.
        """
        request = pb.DeploymentRequest(name=name, version=version, read=self._call.consistency(stale))
        return unpack(DeploymentView, await self._call_deployments("Deployment", request))

    async def deploy_flow(self, flow: CompiledFlow, reason: str = "", *, bundle: bool = True) -> int:
        """Upload and deploy a flow, as `graft deploy` does, and return the number of its version.

        Args:
            flow: The result of `graft_dsl.compile_file`.
            bundle: If False, runs use the flow's directory on the members instead of an uploaded copy.
        """
        request, contents = await trio.to_thread.run_sync(partial(package_flow, flow, bundle=bundle))
        return await self.deploy(with_bundle(request, await self.send_files(contents)), reason)

    async def deploy(self, request: Deploy, reason: str = "") -> int:
        """Make `request` the current version of its flow, and return the version's number.

        The flow's schedules and triggers switch atomically, and active runs keep their version. If nothing differs
        from the current version, no version is added.
        """
        message = pb.DeployRequest(
            plan=self._starts.encode_plan(request.plan)[0],
            base=request.base,
            source=request.source,
            schedules=map(encode_schedule, request.schedules),
            triggers=map(encode_trigger, request.triggers),
            retention=retention_message(request.retention),
            reason=reason,
            environment=self._call.environment,
        )
        return int((await self._call_deployments("DeployFlow", message)).version)

    async def activate_version(self, name: str, version: int, reason: str = "") -> None:
        """Roll a flow back or forward to a stored version, with that version's schedules and triggers.

        Raises:
            UnknownFlow: If the flow or the version does not exist.
        """
        request = pb.ActivateVersionRequest(name=name, version=version, reason=reason)
        await self._call_deployments("ActivateVersion", request)

    async def remove_deployment(self, name: str) -> None:
        """Remove a flow's versions, schedules and triggers, if it is deployed. Its runs are not affected."""
        await self._call_deployments("RemoveDeployment", pb.RemoveDeploymentRequest(name=name))
