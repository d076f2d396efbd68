// The dialogs that write. Each sends the revision that it showed, and the server checks it.

import { call } from "./api.js";
import {
  button,
  failure,
  field,
  fill,
  form,
  go,
  h,
  href,
  load,
  note,
  number,
  plural,
  select,
  textInput,
} from "./ui.js";

/** `prepare` returns the dialog's content, its button, and `submit`, which gives the next URL. */
async function dialog(title, prepare) {
  const [body, problem] = [h("div"), h("div")];
  const close = h("button.quiet", { "aria-label": "Close", onclick: () => element.close() }, "✕");
  const heading = h("div.bar", h("h2", title), close);
  const element = h(
    "dialog",
    { "aria-label": title, onclose: () => element.remove() },
    heading,
    body,
  );
  document.body.append(element);
  element.showModal();
  await load(body, async () => {
    const { content, action, submit } = await prepare();
    const onsubmit = async (fields) => {
      action.disabled = true;
      try {
        const target = await submit(fields);
        element.close();
        dispatchEvent(new Event("keys-written"));
        go(target);
      } catch (error) {
        fill(problem, failure(error));
        action.disabled = false;
        // What was typed stays, and the page behind the dialog shows the other write.
        if (error.kind === "refused") go();
      }
    };
    return form(
      onsubmit,
      content,
      problem,
      h(
        "div.bar.end",
        button("Cancel", () => element.close()),
        action,
      ),
    );
  });
  body.querySelector("input, textarea, button")?.focus();
}

addEventListener("popstate", () => document.querySelector("dialog")?.close());

/** Return the same bytes in the other encoding, or null if a text area cannot hold them. */
function recoded(text, encoding) {
  if (encoding === "hex") {
    const bytes = Array.from(new TextEncoder().encode(text));
    return bytes.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
  }
  const digits = text.replace(/\s/g, "");
  if (digits.length % 2 || /[^\da-f]/i.test(digits)) return null;
  const bytes = Uint8Array.from(digits.match(/../g) ?? [], (pair) => parseInt(pair, 16));
  const decoded = new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes);
  return /[\0\r\ufffd]/.test(decoded) ? null : decoded;
}

function valueField(text, encoding) {
  const area = h("textarea.mono", { name: "value", rows: 14, spellcheck: "false" }, text);
  const choice = select("encoding", { text: "Text", hex: "Hex bytes" }, encoding);
  const problem = h("p.note", { role: "status" });
  choice.addEventListener("change", () => {
    const other = recoded(area.value, choice.value);
    if (other === null) choice.value = "hex";
    else area.value = other;
    fill(problem, other === null && "Only UTF-8 without CR or NUL can be edited as text.");
  });
  return [field("Written as", choice), problem, field("Value", area)];
}

export const createKey = (prefix) =>
  dialog("New key", () => ({
    content: [field("Key", textInput("key", prefix, { required: true })), valueField("", "text")],
    action: h("button.primary", "Create"),
    submit: async (fields) => href("keys", { key: (await call("put", fields)).key }),
  }));

export const editKey = (args) =>
  dialog("Edit key", async () => {
    let [text, chunk] = ["", { next: 0 }];
    while (chunk.next !== null) {
      chunk = await call("value", { ...args, format: "source", offset: chunk.next });
      text += chunk.text;
    }
    const { mod_revision, encoding } = chunk;
    return {
      content: [
        h("p.mono", args.key),
        valueField(text, encoding),
        note(
          `It is saved only if revision ${mod_revision} is still the latest. The key keeps its lease.`,
        ),
      ],
      action: h("button.primary", "Save"),
      submit: async (fields) =>
        void (await call("put", { ...fields, key: args.key, mod_revision })),
    };
  });

export const restoreKey = (key, revision, mod_revision) =>
  dialog("Restore a version", () => ({
    content: [
      h("p.mono", key),
      note(
        `This writes the value and the lease of revision ${revision} as a new version. If that lease has expired, the key gets none.`,
      ),
    ],
    action: h("button.primary", "Restore"),
    submit: async () => void (await call("restore", { key, revision, mod_revision })),
  }));

/** Delete {key} or {prefix}, after a preview. */
export const deleteKeys = (range) =>
  dialog(range.key ? "Delete key" : "Delete prefix", async () => {
    const { keys, count, revision } = await call("delete-preview", range);
    return {
      content: [
        h(
          "ul.matches.mono",
          keys.map((key) => h("li", key)),
        ),
        count > keys.length && h("p", `and ${number(count - keys.length)} more`),
        note(
          count
            ? "If a key is written after this preview, nothing is deleted."
            : "There is nothing to delete.",
        ),
      ],
      action: h("button.primary.danger", { disabled: !count }, `Delete ${plural(count, "key")}`),
      submit: async () => {
        await call("delete", { ...range, revision });
        return range.key ? href("keys", { key: range.key, tab: "history" }) : "#keys";
      },
    };
  });
