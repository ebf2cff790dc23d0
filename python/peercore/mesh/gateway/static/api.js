// Requests to the gateway, with the token of this tab.

/** The gateway has rejected the token. The message is empty if there was none. */
export class SignedOut extends Error {}
export class Unreachable extends Error {}

// A new token replaces the stored one only once the gateway has accepted it. Both are percent-encoded.
let offered = null;
const stored = () => sessionStorage.getItem("token") ?? "";

/** Offers a token, or the one in the URL that the gateway has printed, which may still be in its JSON quotes. */
export function signIn(text) {
  offered = text.match(/https?:\/\/\S*?#([^\s"]+)/)?.[1] ?? encodeURIComponent(text);
}

/** Moves a token out of the address, where a screen or a bookmark would show it. A link to a card is left alone. */
export function takeTokenFromLink() {
  const fragment = location.hash.slice(1);
  const isCard = stored() && document.getElementById(fragment); // a token may also be a word such as "token"
  if (!fragment || isCard) return;
  offered = fragment;
  history.replaceState(null, "", location.pathname);
}

export const token = () => decodeURIComponent(stored());

function headersWith(encodedToken) {
  try {
    return new Headers({ authorization: `Bearer ${decodeURIComponent(encodedToken)}` });
  } catch {
    throw new SignedOut("The token is malformed");
  }
}

/** Keeps the digits of a large integer for `JSON.stringify`, in the browsers that can. */
function exactly(key, value, context) {
  return context && Number.isInteger(value) && !Number.isSafeInteger(value) ? JSON.rawJSON(context.source) : value;
}

async function request(path, encodedToken, options, reviver) {
  const headers = headersWith(encodedToken);
  let response, body;
  try {
    response = await fetch(`api/${path}`, { headers, ...options });
    if (response.status !== 401) body = JSON.parse(await response.text(), reviver);
  } catch {
    throw new Unreachable("The gateway cannot be reached"); // also if a proxy responds with its error page
  }
  if (response.status === 401) throw new SignedOut(encodedToken ? "Wrong token" : "");
  if (body.error) throw new Error(body.error.message?.trim() || `Error ${body.error.code ?? response.status}`);
  if (!response.ok) throw new Error(`Error ${response.status}`);
  return body;
}

export async function readState() {
  const readWith = (encodedToken) => request("state", encodedToken, { signal: AbortSignal.timeout(5000) });
  const candidate = offered;
  if (candidate === null) return readWith(stored());
  try {
    const state = await readWith(candidate);
    sessionStorage.setItem("token", candidate);
    if (offered === candidate) offered = null;
    return state;
  } catch (error) {
    if (!(error instanceof SignedOut)) throw error;
    if (offered === candidate) offered = null;
    if (!stored()) throw error;
    return readWith(stored());
  }
}

/** Whether a token is waiting for the gateway's verdict. */
export const isSigningIn = () => offered !== null;

/** Calls an agent. `params` is JSON as text, since JavaScript would round large integers. */
export async function call(target, method, params, signal) {
  const body = `{"target": ${JSON.stringify(target)}, "method": ${JSON.stringify(method)}, "params": ${params}}`;
  return (await request("call", stored(), { method: "POST", body, signal }, exactly)).result;
}
