// The dialogs that write. Each sends the revision that it showed, and the server checks it.

import { call, session, stream } from "./api.js";
import { diff } from "./parts.js";
import { joined } from "./reads.js";
import {
  button,
  copyButton,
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
  prose,
  select,
  textInput,
} from "./ui.js";

/** More keys than this are deleted only after their prefix has been typed. */
const UNTYPED_KEYS_MAX = 3;

/**
 * `prepare(problem, again)` returns the dialog's content, its button, and `submit`. That gives the
 * next URL, or false to stay open. While `isDirty()`, only the user's word closes the dialog.
 */
function dialog(title, prepare) {
  const [body, problem, question] = [h("div"), h("div"), h("div")];
  const open = new AbortController();
  let [isDirty, isBusy] = [() => false, false];
  const close = () => {
    open.abort();
    element.close();
    element.remove();
  };
  const keep = () => {
    fill(question);
    body.querySelector("textarea").focus();
  };
  const dismiss = () => {
    if (isBusy) return;
    if (!isDirty()) return close();
    const choices = h(
      "div.bar.end",
      button("Keep editing", keep),
      button("Discard", close, "danger"),
    );
    fill(
      question,
      h("div.notice.warning", { role: "alert" }, "Your changes are not saved.", choices),
    );
    choices.firstChild.focus();
  };
  const onkeydown = (event) => {
    if (event.key !== "Escape" || event.isComposing) return;
    event.preventDefault();
    dismiss();
  };
  // A browser may close a dialog without asking, as at a phone's Back gesture.
  const onclose = () => {
    if (open.signal.aborted) return;
    element.showModal();
    dismiss();
  };
  const cross = h("button.quiet", { "aria-label": "Close", onclick: dismiss }, "✕");
  const heading = h("div.bar", h("h2", title), cross);
  const element = h("dialog.writing", { "aria-label": title, onkeydown, onclose }, heading, body);
  addEventListener("popstate", dismiss, { signal: open.signal });
  addEventListener("beforeunload", (event) => isDirty() && event.preventDefault(), {
    signal: open.signal,
  });
  document.body.append(element);
  element.showModal();
  const draw = async () => {
    fill(problem);
    await load(body, async () => {
      const { content, action, submit, ...more } = await prepare(problem, draw);
      isDirty = more.isDirty ?? isDirty;
      const onsubmit = async (fields) => {
        if (isBusy) return;
        fill(question);
        isBusy = element.ariaBusy = true;
        try {
          const target = await submit(fields);
          if (target === false) return;
          close();
          dispatchEvent(new Event("keys-written"));
          go(target);
        } catch (error) {
          fill(problem, failure(error));
        } finally {
          isBusy = element.ariaBusy = false;
        }
      };
      const buttons = h("div.bar.end", button("Cancel", dismiss), action);
      return form(onsubmit, content, problem, h("div.footer", question, buttons));
    });
    (body.querySelector("input, textarea") ?? body.querySelector("button"))?.focus();
  };
  draw();
}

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

/** The editor of `key`, or with `isNew` of a key that is still to be named. */
function editor({ key, isNew, text = "", encoding = "text", mod_revision = 0, reveal }, problem) {
  const area = h("textarea.mono", { name: "value", rows: 14, spellcheck: "false" }, text);
  const choice = select("encoding", { text: "Text", hex: "Hex bytes" }, encoding);
  const name = isNew && textInput("key", key, { required: true });
  const [hint, action] = [h("p.note", { role: "status" }), h("button.primary")];
  const firstLabel = isNew ? "Create" : "Save";
  /** The revision that a write must find, and the draft whose warning has been shown. */
  let [expected, label, warned] = [mod_revision, firstLabel, null];
  let unchanged = text;
  action.textContent = label;

  const onEdit = () => {
    if (warned !== null) fill(problem);
    [warned, action.textContent] = [null, label];
  };
  // The second half of a double click must not answer the warning that the first one caused.
  action.addEventListener("click", (event) => event.detail > 1 && event.preventDefault());
  area.addEventListener("input", onEdit);
  choice.addEventListener("change", () => {
    const other = recoded(area.value, choice.value);
    if (other !== null && area.value === unchanged) unchanged = other;
    if (other === null) choice.value = "hex";
    else area.value = other;
    fill(hint, other === null && "Only UTF-8 without CR or NUL can be edited as text.");
  });
  if (name)
    name.addEventListener("input", () => {
      [expected, label] = [0, firstLabel]; // what was agreed to was about another key
      fill(problem);
      onEdit();
    });
  const indent = async () => {
    const value = area.value;
    try {
      const indented = await joined(stream("indent", { value }));
      if (area.value !== value) return;
      if (value === unchanged) unchanged = indented.text;
      area.value = indented.text;
      fill(hint);
    } catch (error) {
      fill(hint, `Not indented: ${error.message}.`);
    }
  };

  const showConflict = async (draft) => {
    const found = await call("conflict", { ...draft, reveal });
    const what = !found.mod_revision
      ? "Someone has deleted this key."
      : expected
        ? "Someone has changed this key."
        : "This key exists already.";
    const advice = found.kubectl
      ? ["It is a Kubernetes object; use ", h("code", found.kubectl)]
      : "Nothing was written. Edit your text further, or save it as it is.";
    const theirs = found.mod_revision ? `Revision ${found.mod_revision}` : "Deleted";
    const revealed = () => {
      reveal = true;
      showConflict(draft).catch((error) => fill(problem, failure(error)));
    };
    fill(
      problem,
      h("div.alert", { role: "alert" }, h("strong", what), h("p", advice)),
      diff(found, [theirs, "Your text"], revealed),
    );
    problem.scrollIntoView({ block: "nearest" });
    if (found.kubectl) return;
    expected = found.mod_revision;
    action.textContent = label = expected ? `Overwrite revision ${expected}` : "Create it again";
  };

  const submit = async (fields) => {
    const draft = { key, ...fields };
    if (expected && warned !== draft.value) {
      const { warning } = await call("check", draft);
      if (warning) {
        const notice = h("span", warning);
        fill(problem, h("div.notice.warning", { role: "alert" }, notice));
        [warned, action.textContent] = [draft.value, "Save anyway"];
        area.focus(); // so that a second Enter does not save
        return false;
      }
    }
    try {
      area.readOnly = true;
      return href("keys", { key: (await call("put", { ...draft, mod_revision: expected })).key });
    } catch (error) {
      if (error.kind !== "refused") throw error;
      warned = null;
      await showConflict(draft);
      return false;
    } finally {
      area.readOnly = false;
    }
  };
  return {
    content: [
      name ? field("Key", name) : h("p.mono", key),
      h("div.bar.options", field("Written as", choice), button("Indent JSON", indent)),
      hint,
      field("Value", area),
      !isNew &&
        note("It is saved only if nobody else has written the key. The key keeps its lease."),
    ],
    action,
    submit,
    isDirty: () => area.value !== unchanged,
  };
}

export const createKey = (key) =>
  dialog("New key", (problem) => editor({ key, isNew: true }, problem));

export const editKey = ({ key, reveal }) =>
  dialog("Edit key", async (problem) => {
    const found = await joined(stream("whole", { key, reveal, format: "source" }));
    if (found.is_hidden || found.kubectl) throw new Error("the key now holds a Kubernetes object");
    return editor({ ...found, key, reveal }, problem);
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
  dialog(range.key ? "Delete key" : "Delete prefix", async (problem, again) => {
    const { name, cluster, keys, count, can_undo, revision } = await call("delete-preview", range);
    const mustType = count > UNTYPED_KEYS_MAX;
    const disabled = !count || mustType;
    const action = h("button.primary.danger", { disabled }, `Delete ${plural(count, "key")}`);
    const typed = textInput("typed", "", {
      oninput: () => (action.disabled = typed.value !== name),
    });
    const submit = async () => {
      try {
        const done = await call("delete", { ...range, revision, must_exist: true });
        return href("keys", { ...range, deleted: done.revision });
      } catch (error) {
        if (error.kind !== "refused") throw error;
        action.disabled = typed.disabled = true;
        fill(problem, failure(error, again));
        return false;
      }
    };
    return {
      content: [
        h(
          "dl.target",
          h("dt", range.key ? "Key" : "Prefix"),
          h("dd.mono", h("strong", name)),
          h("dt", "Cluster"),
          h("dd.mono", `${cluster} at ${session.endpoints.join(", ")}`),
        ),
        !range.key &&
          h(
            "ul.matches.mono",
            keys.map((key) => h("li", key)),
          ),
        count > keys.length && h("p", `and ${number(count - keys.length)} more`),
        !count
          ? note("There is nothing to delete.")
          : note(
              "If a key is written after this preview, nothing is deleted. ",
              can_undo
                ? "The deletion can be undone until the next compaction."
                : h("strong", "These are too many keys for an undo command. Take a backup first."),
              name.startsWith("/registry") && " Kubernetes compacts every five minutes.",
            ),
        mustType && field("Type the prefix to confirm", typed),
      ],
      action,
      submit,
    };
  });

/** Say how to undo the deletion of {key} or {prefix} in a revision. */
export function undoNotice(range, revision, signal) {
  const element = h("div.undo", { role: "status" }, `Deleted in revision ${revision}. Reading…`);
  const draw = ({ count, commands }) => {
    const text = commands.join("\n");
    const what = commands.length > 1 ? `these ${commands.length} commands` : "this";
    fill(
      element,
      h(
        "div.bar",
        h(
          "span",
          h("strong", `Deleted ${plural(count, "key")} in revision ${revision}.`),
          count && ` To undo it, run ${what} before the next compaction.`,
        ),
        count && copyButton(text, "Copy command"),
      ),
      count && h("pre", { tabindex: 0 }, text),
      count && h("small", prose("A key whose lease has expired by then needs `--without-lease`.")),
    );
  };
  call("undo", { ...range, revision: Number(revision) }, signal).then(draw, (error) =>
    fill(
      element,
      h("strong", `Deleted in revision ${revision}. No command to undo it was found.`),
      failure(error),
    ),
  );
  return element;
}
