// Asks the built site's own search worker for some common terms, and fails unless each finds its page near the top.
//
//     node check-search.mjs SITE
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { createContext, runInContext } from "node:vm";

const EXPECTED_PAGES = {
  minikube: "guides/coming-from.html",
  skaffold: "guides/kind.html",
  gitlab: "guides/ci.html",
  "delete cluster": "guides/install.html",
  uninstall: "guides/install.html",
  upgrade: "guides/upgrade.html",
};
const TOP_RESULTS = 3;
// The types of the theme's messages to its worker.
const SETUP_MESSAGE = 0;
const QUERY_MESSAGE = 2;

const site = process.argv[2];
const read = (path) => readFileSync(join(site, path), "utf8");

// Runs the theme's script in a context of its own, as a browser's Worker does.
class Worker {
  constructor(script) {
    const scope = createContext({
      console,
      addEventListener: (_type, listener) => {
        this.listener = listener;
      },
      postMessage: (message) => this.onmessage(message),
    });
    scope.self = scope;
    runInContext(script, scope);
  }

  postMessage(data) {
    this.listener({ data });
  }
}

// The site's pages change each query on its way to the worker.
runInContext(read("questions.js"), createContext({ Worker }));
const workers = "assets/javascripts/workers";
const script = readdirSync(join(site, workers)).find((name) => /^search\..*\.js$/.test(name));
const worker = new Worker(read(join(workers, script)));
const ask = (type, data) =>
  new Promise((resolve) => {
    worker.onmessage = resolve;
    worker.postMessage({ type, data });
  });

await ask(SETUP_MESSAGE, { ...JSON.parse(read("search/search_index.json")), options: { suggest: false } });
for (const [query, page] of Object.entries(EXPECTED_PAGES)) {
  const { data } = await ask(QUERY_MESSAGE, query);
  const found = data.items.slice(0, TOP_RESULTS).map(([best]) => best.location.split("#")[0]);
  if (!found.includes(page)) {
    console.error(`a search for "${query}" should find ${page}, but its first results are: ${found.join(", ")}`);
    process.exitCode = 1;
  }
}
