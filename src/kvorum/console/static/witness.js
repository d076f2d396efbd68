// Keeps a page that can write in one history: clusters that were set up alike have the same ID.

import { call } from "./api.js";
import { page } from "./page.js";

const { shown } = page;

/** Make the next `confirmHistory` ask the cluster. */
export function doubtHistory() {
  shown.confirmed = null;
}

/** Reject unless the cluster continues what the page has shown; then renew the witness of that. */
export function confirmHistory() {
  shown.confirmed ??= call("witness", { witness: shown.witness }).then(
    ({ witness }) => {
      shown.witness = witness;
    },
    (error) => {
      doubtHistory();
      throw error;
    },
  );
  return shown.confirmed;
}

addEventListener("history-vouched", () => {
  Object.assign(shown, { witness: "", confirmed: null });
  confirmHistory().catch(() => {}); // the next read asks again, and shows the error
});
