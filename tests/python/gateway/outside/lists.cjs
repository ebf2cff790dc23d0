// Prints the names in all lists of a server, as the TypeScript SDK's client reads them: lists.cjs URL TOKEN
const { Client } = require("@modelcontextprotocol/sdk/client/index.js");
const { StreamableHTTPClientTransport } = require("@modelcontextprotocol/sdk/client/streamableHttp.js");

async function main(url, token) {
  const requestInit = { headers: { Authorization: `Bearer ${token}` } };
  const client = new Client({ name: "test", version: "1" });
  await client.connect(new StreamableHTTPClientTransport(new URL(url), { requestInit }));
  const lists = [
    (await client.listTools()).tools,
    (await client.listPrompts()).prompts,
    (await client.listResources()).resources,
    (await client.listResourceTemplates()).resourceTemplates,
  ];
  console.log(JSON.stringify(lists.map((items) => items.map((item) => item.name))));
  await client.close();
}

main(...process.argv.slice(2));
