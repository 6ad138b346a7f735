// Sends a file. It uses XMLHttpRequest, because fetch does not report the progress of an upload.

import { refusalOf } from "./api.js";
import { authorization } from "./credentials.js";

/**
 * Posts `file`, and calls `onProgress` with the number of bytes sent. `signal` stops the upload only while the end of the file is
 * certain not to have left. After that the server may act on it, so the promise waits for the response.
 */
export function upload(url, file, { signal, onProgress }) {
  signal.throwIfAborted();
  const request = new XMLHttpRequest();
  const credentials = authorization();
  let sentBytes = 0;
  let lastStep = 0;
  let largestStep = 0;

  function abortIfSafe() {
    // The browser may be ahead of its last report, by a refill of the socket's buffer and by what the link has carried meanwhile.
    // Before the first report, neither amount is known.
    const isEndUnsent = sentBytes > 0 && file.size - sentBytes > largestStep + lastStep;
    if (signal.aborted && isEndUnsent) request.abort();
  }

  signal.addEventListener("abort", abortIfSafe);
  request.upload.addEventListener("progress", ({ loaded }) => {
    lastStep = loaded - sentBytes;
    largestStep = Math.max(largestStep, lastStep);
    sentBytes = loaded;
    onProgress(sentBytes);
    abortIfSafe();
  });

  return new Promise((resolve, reject) => {
    request.onload = () => (request.status === 200 ? resolve() : reject(refusalOf(request, request.responseText, credentials)));
    request.onerror = () => reject(new Error("the upload has failed"));
    request.onabort = () => reject(signal.reason);
    request.open("POST", url);
    if (credentials) request.setRequestHeader("Authorization", credentials);
    request.send(file);
  });
}
