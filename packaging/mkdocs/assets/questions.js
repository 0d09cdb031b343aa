// Lets readers search with a question. The theme takes every word as a prefix, so that "add" finds "address", while
// "backups" misses "backup". It has no setting for this, so the query is changed on its way to the search worker.
{
  const QUERY_MESSAGE = 2;
  const post = Worker.prototype.postMessage;

  // A word with a weight is matched by its stem. The last word may be unfinished, so it also counts a little as a prefix.
  /** @param {string} query */
  const byStems = (query) => {
    const words = query.match(/\d+(\.\d+)+|[\p{L}\d']+/gu) ?? [];
    return [...words.map((word) => `${word}^20`), ...words.slice(-1)].join(" ");
  };

  Worker.prototype.postMessage = function (message) {
    post.call(this, message.type === QUERY_MESSAGE ? { ...message, data: byStems(message.data) } : message);
  };
}
