// Renders the page to site/index.html, and bundles its script. The argument is the page's props, as JSON.
import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { createElement } from "react";
import { renderToString } from "react-dom/server";
import { build } from "rolldown";

const define = { "process.env.NODE_ENV": '"development"' }; // only there does strict mode repeat effects
await build({ input: "browser.jsx", transform: { define }, output: { file: "site/browser.js", format: "iife" } });
await build({ input: "page.jsx", external: /^(react|riverbus)/, output: { file: "page.mjs" } });

const { Page } = await import("./page.mjs");
let tokenCalls = 0;
const html = renderToString(createElement(Page, { ...JSON.parse(process.argv[2]), getToken: () => tokenCalls++ }));
await writeFile("site/index.html", `<!doctype html><meta charset="utf-8"><main>${html}</main><script src="browser.js"></script>`);
assert.equal(tokenCalls, 0);
