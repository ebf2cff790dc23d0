"""The registry that the gateways share by gossip, and the routes through which agents join and leave it.

Whoever can register an agent gets its jobs. So an agent needs the token, a node needs the network key, and an entry
needs the registry key's signature. An entry belongs to the key that first signed it. All gateways therefore sign with
the same key, which lets each of them renew or remove any agent.
"""

import asyncio
import os
import secrets
import time
from base64 import b64encode
from typing import Annotated

from fastapi import APIRouter, Depends, HTTPException
from fastapi.security import HTTPAuthorizationCredentials, HTTPBearer
from pydantic import BaseModel, HttpUrl, PositiveInt

from peercore import Identity, Node
from peercore.registry.bootstrap import load_bootstrap
from peercore.services.distributed_registry import DistributedRegistry, RegistryEntry
from peercore.services.entry_validator import EntrySignatureValidator

AGENT_TOKEN = os.environ["AGENT_TOKEN"].encode()
NETWORK_KEY = bytes.fromhex(os.environ["NETWORK_KEY"])
MODEL, SLOTS = "model:", "slots:"  # prefixes that tell these capabilities from each other, and from the kinds of jobs

registry_key = Identity.load(os.environ["REGISTRY_KEY_FILE"])
node = Node(Identity.load(os.environ["IDENTITY_FILE"]), os.environ["GOSSIP_ADDRESS"], network_key=NETWORK_KEY)
registry = DistributedRegistry(
    node.peer_id,
    transport=node,
    bootstrap=load_bootstrap(),
    identity=registry_key,
    validator=EntrySignatureValidator({b64encode(registry_key.public_key).decode()}),
)

known_models: set[str] = set()
heartbeats_due_at = time.monotonic() + 7  # until then, a new gateway may not have heard from every agent


async def check_model(capability: str) -> None:
    """Respond with 404 to an unknown model. One that was known stays so, since its agent may be restarting."""
    while capability not in known_models and not registry.find_by_capability(capability):
        if time.monotonic() > heartbeats_due_at:
            raise HTTPException(404, "no agent has this model")
        await asyncio.sleep(0.1)
    known_models.add(capability)


async def check_token(bearer: Annotated[HTTPAuthorizationCredentials, Depends(HTTPBearer())]) -> None:
    if not secrets.compare_digest(bearer.credentials.encode(), AGENT_TOKEN):
        raise HTTPException(401, "wrong agent token", {"WWW-Authenticate": "Bearer"})


agent_routes = APIRouter(prefix="/agents", dependencies=[Depends(check_token)])


class Agent(BaseModel):
    url: HttpUrl  # the gateway appends /v1/chat/completions, /v1/embeddings or /run
    models: list[str]
    slots: PositiveInt  # how many requests each gateway may run there at once
    kinds: list[str] = []


def slots_of(entry: RegistryEntry) -> int | None:
    return next((int(each.removeprefix(SLOTS)) for each in entry.capabilities if each.startswith(SLOTS)), None)


@agent_routes.put("/{name}", status_code=204)
async def register(name: str, agent: Agent) -> None:
    """Register an agent for two minutes. A heartbeat is the same request, so it can go to any gateway."""
    known_models.update(models := [MODEL + model for model in agent.models])
    await registry.register_local(name, name, str(agent.url), [f"{SLOTS}{agent.slots}", *models, *agent.kinds])


@agent_routes.delete("/{name}", status_code=204)
async def unregister(name: str) -> None:
    """Replace an agent's entry with one that attracts no jobs, and expires.

    `unregister_local` would work only at the gateway that got the agent's last heartbeat.
    """
    await registry.register_local(name, name, "", [])
