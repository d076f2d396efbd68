// Requests to the console's server. A response is a JSON document per line.

export class ApiError extends Error {
  constructor({ kind, message }) {
    super(message);
    this.kind = kind;
  }
}

/** What the console was started with; main.js fills it before any view is shown. */
export const session = {};

export async function* stream(name, args, signal) {
  try {
    const response = await fetch(`api/${name}`, {
      method: "POST",
      headers: { Authorization: `Bearer ${localStorage.getItem("token")}` },
      body: JSON.stringify(args),
      signal,
    });
    if (!response.headers.get("content-type")?.endsWith("json")) {
      throw new ApiError({ kind: "failed", message: await response.text() });
    }
    for await (const line of lines(response.body)) {
      signal?.throwIfAborted();
      const result = JSON.parse(line);
      if (result.error) throw new ApiError(result.error);
      yield result;
    }
  } catch (error) {
    if (!(error instanceof TypeError)) throw error;
    throw new ApiError({ kind: "stopped", message: "the connection failed" });
  }
}

async function* lines(body) {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let chunk; !(chunk = await reader.read()).done;) {
    const parts = (rest + chunk.value).split("\n");
    rest = parts.pop();
    yield* parts;
  }
  if (rest) yield rest;
}

export async function call(name, args = {}, signal = undefined) {
  let last;
  for await (last of stream(name, args, signal));
  return last;
}
