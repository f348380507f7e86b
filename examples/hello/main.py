from fastapi import FastAPI
from fastapi.responses import HTMLResponse

import riverbus

bus = riverbus.connect("redis://127.0.0.1:6380,127.0.0.1:6381,127.0.0.1:6382")
app = FastAPI()


@app.post("/say")
async def say(text: str) -> None:
    await bus.publish("chat", text)  # returns when two of the three nodes have it on disk


@app.get("/", response_class=HTMLResponse)
def index() -> str:
    return """<title>Chat</title>
    <input placeholder="Say something" onchange="say(this.value); this.value = ''"><pre id="log"></pre>
    <script>
      const say = (text) => fetch("/say?text=" + encodeURIComponent(text), { method: "POST" })
      const chat = new EventSource("http://127.0.0.1:6001/sse/app-key/chat?since=-50") // resumes by itself
      chat.onmessage = ({ data }) => log.append(data, "\\n")
    </script>"""
