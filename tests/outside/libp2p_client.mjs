// Pings a node from js-libp2p, sends bytes on the link's protocol, and prints what it has learned as JSON.
// Arguments: the node's multiaddr, and the bytes in hex.
import { noise } from "@chainsafe/libp2p-noise";
import { yamux } from "@chainsafe/libp2p-yamux";
import { identify } from "@libp2p/identify";
import { ping } from "@libp2p/ping";
import { tcp } from "@libp2p/tcp";
import { multiaddr } from "@multiformats/multiaddr";
import { createLibp2p } from "libp2p";

const [address, opening] = process.argv.slice(-2);
const client = await createLibp2p({
  transports: [tcp()],
  connectionEncrypters: [noise()],
  streamMuxers: [yamux()],
  services: { identify: identify(), ping: ping() },
});
const connection = await client.dial(multiaddr(address));
const roundTrip = await client.services.ping.ping(connection.remotePeer);
const stream = await connection.newStream("/peercore/link/1");
stream.send(Buffer.from(opening, "hex"));
const { value: response } = await stream[Symbol.asyncIterator]().next();
const hex = (bytes) => Buffer.from(bytes).toString("hex");
console.log(JSON.stringify({ roundTrip, key: hex(connection.remotePeer.publicKey.raw), response: hex(response.subarray()) }));
await client.stop();
