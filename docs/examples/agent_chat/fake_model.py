"""A chat model that needs no API key. It echoes the last message, or drafts an email if that message asks for one."""

import asyncio
import re

from langchain_core.language_models import SimpleChatModel
from langchain_core.messages import AIMessageChunk
from langchain_core.outputs import ChatGenerationChunk


class FakeModel(SimpleChatModel):
    seconds_per_word: float = 0.2

    @property
    def _llm_type(self):
        return "fake"

    def _call(self, messages, *args, **options):
        prompts = [message.text for message in messages if message.type == "human"]
        if "email" in prompts[-1].lower():
            return 'Draft: "Dear team, the release is ready." Reply "yes" to send it.'
        return f'Message {len(prompts)} was "{prompts[-1]}". I answer slowly, so that you can reload the page.'

    async def _astream(self, messages, *args, **options):
        for word in re.findall(r"\S+\s*", self._call(messages)):
            await asyncio.sleep(self.seconds_per_word)
            yield ChatGenerationChunk(message=AIMessageChunk(word))
