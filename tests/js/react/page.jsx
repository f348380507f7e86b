// A chat with an answer, in strict mode. The test writes the guide's listing to answer.jsx.
import { StrictMode, useEffect, useState } from "react";
import { withHistory } from "riverbus";
import { Answer } from "./answer.jsx";

function Chat({ channel, history, pusher }) {
  const [lines, setLines] = useState(() => history.items.map(({ message }) => JSON.parse(message.data)).reverse());
  useEffect(() => {
    const add = (line) => setLines((earlier) => [...earlier, line]);
    const subscription = withHistory(pusher.subscribe(channel), { since: history.last_id }).bind("say", add);
    return () => {
      subscription.unbind("say", add);
      pusher.unsubscribe(channel);
    };
  }, [channel, history, pusher]);
  return <ul>{lines.map(({ text }, index) => <li key={index}>{text}</li>)}</ul>;
}

export function Page({ answerUrl, getToken, ...chat }) {
  return (
    <StrictMode>
      <Chat {...chat} />
      <Answer url={answerUrl} getToken={getToken} />
    </StrictMode>
  );
}
