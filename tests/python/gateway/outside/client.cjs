// Uses the server "everything" with the TypeScript SDK's client, and prints what it saw: client.cjs URL TOKEN PREFIX
const { Client } = require("@modelcontextprotocol/sdk/client/index.js");
const { StreamableHTTPClientTransport } = require("@modelcontextprotocol/sdk/client/streamableHttp.js");
const { CreateMessageRequestSchema } = require("@modelcontextprotocol/sdk/types.js");

async function main(url, token, prefix) {
  const seen = { progress: [], errors: [] };
  const requestInit = { headers: { Authorization: `Bearer ${token}` } };
  const transport = new StreamableHTTPClientTransport(new URL(url), { requestInit });
  const client = new Client({ name: "test", version: "1" }, { capabilities: { sampling: {} } });
  const call = (name, args, options) => client.callTool({ name: prefix + name, arguments: args }, undefined, options);
  client.onerror = (error) => seen.errors.push(error.message);
  client.setRequestHandler(CreateMessageRequestSchema, () => ({
    model: "none",
    role: "assistant",
    content: { type: "text", text: "sampled text" },
  }));

  await client.connect(transport);
  await client.listTools();
  seen.echo = (await call("echo", { message: "é\n" })).content[0].text;
  const onprogress = ({ progress }) => seen.progress.push(progress);
  await call("trigger-long-running-operation", { duration: 0.1, steps: 2 }, { onprogress });
  if (!prefix) seen.sampled = (await call("trigger-sampling-request", { prompt: "?" })).content[0].text;
  await transport.terminateSession();
  console.log(JSON.stringify(seen));
  await client.close();
}

main(...process.argv.slice(2));
