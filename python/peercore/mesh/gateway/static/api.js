// Requests to the gateway, with the token of this tab.

export class SignedOut extends Error {}

export const signIn = (token) => sessionStorage.setItem("token", encodeURIComponent(token));

/** Moves a token out of the address, where a screen or a bookmark would show it. */
export function takeTokenFromLink() {
  if (!location.hash) return;
  sessionStorage.setItem("token", location.hash.slice(1));
  history.replaceState(null, "", location.pathname);
}

export const token = () => decodeURIComponent(sessionStorage.getItem("token") ?? "");

function headers() {
  try {
    return new Headers({ authorization: `Bearer ${token()}` });
  } catch {
    throw new SignedOut("The token is malformed");
  }
}

/** Keeps the digits of a large integer for `JSON.stringify`, in the browsers that can. */
function exactly(key, value, context) {
  return context && Number.isInteger(value) && !Number.isSafeInteger(value) ? JSON.rawJSON(context.source) : value;
}

async function request(path, options, reviver) {
  const response = await fetch(`api/${path}`, { headers: headers(), ...options });
  if (response.status === 401) throw new SignedOut(sessionStorage.getItem("token") ? "Wrong token" : "Signed out");
  const body = JSON.parse(await response.text(), reviver);
  if (body.error) throw new Error(body.error.message);
  return body;
}

export const readState = () => request("state", { signal: AbortSignal.timeout(5000) });

/** Calls an agent. `params` is JSON as text, since JavaScript would round large integers. */
export async function call(target, method, params, signal) {
  const body = `{"target": ${JSON.stringify(target)}, "method": ${JSON.stringify(method)}, "params": ${params}}`;
  return (await request("call", { method: "POST", body, signal }, exactly)).result;
}
