"""A LangGraph agent, and the task that runs one turn of it. Run this file once to create LangGraph's tables."""

from itertools import pairwise

from fake_model import FakeModel
from langchain_core.messages import AIMessage, HumanMessage
from langgraph.checkpoint.postgres import PostgresSaver
from langgraph.checkpoint.postgres.aio import AsyncPostgresSaver
from langgraph.graph import END, START, MessagesState, StateGraph
from langgraph.types import Command, interrupt

from peercore.errors import DoNotRetry
from peercore.tasks import Task

DATABASE_URL = "postgresql:///chat"
model = FakeModel()


async def answer(state):
    message = await model.ainvoke(state["messages"])
    return Command(update={"messages": [message]}, goto="review" if message.text.startswith("Draft:") else END)


def review(state):
    """Pause until the user's next message. Anything but "yes" discards the draft, and is answered as usual."""
    message = interrupt("Send the draft?")
    return Command(update={"messages": [message]}, goto="send" if message.text.strip().lower() == "yes" else "answer")


def send(state):
    draft = state["messages"][-2]
    # A crash can repeat this step, so give a real mail API the draft's id as an idempotency key.
    print(f"Sending {draft.id}", flush=True)
    return {"messages": [AIMessage("I have sent the email.")]}


builder = StateGraph(MessagesState).add_node(answer).add_node(review).add_node(send).add_edge(START, "answer")


class Turn(Task):
    """Adds the user's message to a conversation, emits the answer's tokens, and returns the whole answer."""

    conversation: str
    text: str

    async def process(self):
        config = {"configurable": {"thread_id": self.conversation}}
        async with AsyncPostgresSaver.from_conn_string(DATABASE_URL) as checkpointer:
            graph = builder.compile(checkpointer)
            start = self.graph_input(await graph.aget_state(config))
            async for token, _ in graph.astream(start, config, stream_mode="messages", durability="sync"):
                if isinstance(token, AIMessage):
                    await self.emit(token.content)
            messages = (await graph.aget_state(config)).values["messages"]
        for message, reply in pairwise(messages):
            if message.id == self.id and isinstance(reply, AIMessage):
                return reply.content
        raise DoNotRetry("this turn failed earlier, and the conversation has moved on")

    def graph_input(self, state):
        # A job can run twice. Its message has the job's id, which shows whether an earlier attempt has added it.
        if any(message.id == self.id for message in state.values.get("messages", [])):
            return None  # Continue from the last checkpoint.
        message = HumanMessage(self.text, id=self.id)
        return Command(resume=message) if state.interrupts else {"messages": [message]}


if __name__ == "__main__":
    with PostgresSaver.from_conn_string(DATABASE_URL) as checkpointer:
        checkpointer.setup()
