// The browser's side. The test calls what this puts on `window`.
import Pusher from "pusher-js";
import { Activity, StrictMode } from "react";
import { flushSync } from "react-dom";
import { createRoot, hydrateRoot } from "react-dom/client";
import { resumable, withToken } from "riverbus";
import { useAnswer } from "riverbus/react";
import { Page } from "./page.jsx";

console.error = (...words) => reportError(new Error(words.join(" "))); // React's warnings fail the test

/** Hydrates the server's page. Like a login's library, its getter returns the same token each time. */
function hydrate(props, token) {
  const { hostname, port } = new URL(props.answerUrl);
  const getToken = async () => token;
  const pusher = new Pusher("app-key", { cluster: "-", wsHost: hostname, wsPort: port, forceTLS: false, enabledTransports: ["ws"] });
  window.pusher = withToken(resumable(pusher), getToken);
  hydrateRoot(document.querySelector("main"), <Page {...props} pusher={pusher} getToken={getToken} />);
}

const root = createRoot(document.createElement("div"));
const renders = []; // the hook's result of each
const requests = []; // the signal of each

function Probe({ url, token, isFixed, isOffline }) {
  window.answer = useAnswer(url, {
    token: isFixed ? token : () => token,
    fetch: (url, init) => {
      requests.push(init.signal);
      return isOffline ? Promise.reject(new TypeError("offline")) : fetch(url, init);
    },
  });
  renders.push(window.answer);
}

/** Renders a component that records what the hook does. */
function probe({ mode = "visible", ...props }) {
  flushSync(() => root.render(<StrictMode><Activity mode={mode}><Probe {...props} /></Activity></StrictMode>));
}

const answers = {}; // the hook's latest result, by name

function Listed({ name, url, token }) {
  answers[name] = useAnswer(url, { token });
}

/** Renders a component for each answer. */
function list(items) {
  flushSync(() => root.render(<StrictMode>{items.map((item) => <Listed key={item.name} {...item} />)}</StrictMode>));
}

Object.assign(window, { answers, list, hydrate, probe, renders, requests, unmount: () => root.unmount() });
