"""Payloads like those that agents exchange: chat histories, embeddings, images and lists of records.

Each generator takes a size in bytes and returns a JSON object of about that size, measured as compact UTF-8. The same
size and seed always give the same payload.
"""

from __future__ import annotations

import base64
import json
import random
import struct
from functools import partial
from typing import Any, Protocol

Payload = dict[str, Any]

EMBEDDING_BYTES = 32_600
"""The size of an embedding with 1,536 dimensions."""

_SENTENCES = {
    "English": (
        "Could you check why order {n} hasn’t been shipped yet?",
        "The customer wrote, “I was charged twice,” and attached a receipt for ${n}.",
        "I found {n} matching invoices, and three of them are overdue.",
        'Set "timeout" to {n} seconds, and restart the worker.',
        "That explains the delay — the warehouse was closed on Monday.",
        "Please summarize the last meeting in five bullet points.",
        "According to the logs, the job failed after {n} attempts.",
        "Sure! Here is a shorter version that keeps the main argument.",
        "If the payment doesn't arrive by Friday, we will send a reminder.",
        "Thanks, that fixed it 🙂",
        "The second option costs less, but it takes about {n} days longer.",
        "I can't confirm this from the documents that you provided.",
    ),
    "Russian": (
        "Проверьте, пожалуйста, почему заказ № {n} до сих пор не отправлен.",
        "Клиент написал: «С меня дважды списали деньги» — и приложил чек на {n} ₽.",
        "Я нашёл {n} подходящих счетов, три из них просрочены.",
        'Укажите в параметре "timeout" значение {n} и перезапустите сервис.',
        "Это объясняет задержку: в понедельник склад был закрыт.",
        "Кратко перескажи итоги последней встречи в пяти пунктах.",
        "Судя по журналу, задача завершилась ошибкой после {n} попыток.",
        "Конечно! Вот более короткий вариант, в котором сохранена главная мысль.",
        "Если оплата не поступит до пятницы, мы отправим напоминание через API.",
        "Спасибо, теперь всё работает 🙂",
        "Второй вариант дешевле, но займёт примерно на {n} дней больше.",
        "По предоставленным документам я не могу этого подтвердить.",
    ),
    "Chinese": (
        "请帮我查一下，为什么订单 {n} 到现在还没有发货？",
        "客户写道：“我被重复扣款了”，并附上了一张 {n} 元的收据。",
        "我找到了{n}张符合条件的发票，其中三张已经逾期。",
        '把 "timeout" 设置为 {n} 秒，然后重启服务。',
        "这就是延误的原因——仓库周一没有开门。",
        "请用五个要点总结上一次会议的内容。",
        "从日志来看，任务在重试{n}次之后失败了。",
        "当然可以！下面是一个更简短的版本，保留了主要观点。",
        "如果周五之前仍未收到付款，我们会通过 API 发送提醒。",
        "谢谢，现在可以正常使用了🙂",
        "第二种方案更便宜，但大约要多花{n}天。",
        "根据您提供的资料，我无法确认这一点。",
    ),
}
LANGUAGES = tuple(_SENTENCES)

_CODE = """```python
for order in orders.filter(status="open", limit={n}):
    print(f"{{order.id}}:\\t{{order.total:.2f}}")
```"""
_PRODUCTS = ("Desk lamp", "USB-C cable, 2 m", "Notebook (A5)", 'Monitor 27"', "Office chair", "Coffee beans, 1 kg")
_STATUSES = ("created", "paid", "shipped", "delivered", "refunded")


def size_of(value: Any) -> int:
    """Return the bytes of `value` as compact JSON in UTF-8."""
    return len(json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode())


def chat(size: int, language: str = "English", seed: int = 0) -> Payload:
    """Return a chat history in one of the `LANGUAGES`, with short questions and longer answers."""
    chance = random.Random(seed)
    messages: list[dict[str, str]] = []
    payload = {"model": "assistant-large", "temperature": 0.7, "messages": messages}
    missing = size - size_of(payload)
    while missing > 0:
        role, paragraphs = ("assistant", chance.randint(1, 6)) if len(messages) % 2 else ("user", 1)
        content = "\n\n".join(_paragraph(chance, language) for _ in range(paragraphs))
        messages.append({"role": role, "content": content.encode()[:missing].decode(errors="ignore")})
        missing -= size_of(messages[-1]) + len(",")
    return payload


def _paragraph(chance: random.Random, language: str) -> str:
    """Return prose, or sometimes a list or a block of code."""
    sentences = [
        sentence.format(n=chance.randint(2, 9999))
        for sentence in chance.sample(_SENTENCES[language], chance.randint(2, 5))
    ]
    form = chance.random()
    if form < 0.05:
        return _CODE.format(n=chance.randint(2, 99))
    if form < 0.2:
        return "\n".join(f"- {sentence}" for sentence in sentences)
    return ("" if language == "Chinese" else " ").join(sentences)


def embedding(size: int = EMBEDDING_BYTES, seed: int = 0) -> Payload:
    """Return a vector of 32-bit floats with all the digits that numpy's ``tolist()`` gives them."""
    chance = random.Random(seed)
    count = max(1, size * 1536 // EMBEDDING_BYTES)
    vector = struct.pack(f"{count}f", *(chance.gauss(0, 0.025) for _ in range(count)))
    return {"model": "embedder-small", "embedding": list(struct.unpack(f"{count}f", vector))}


def image(size: int, seed: int = 0) -> Payload:
    """Return a question with an image in base64. The image is random bytes, since a JPEG does not compress either."""
    data = base64.b64encode(random.Random(seed).randbytes(size * 3 // 4)).decode()
    return {"prompt": "What does this receipt say?", "image_url": f"data:image/jpeg;base64,{data}"}


def records(size: int, seed: int = 0) -> Payload:
    """Return a list of orders, which have many short strings and numbers."""
    chance = random.Random(seed)
    orders: list[Payload] = []
    payload = {"type": "orders.exported", "orders": orders}
    missing = size - size_of(payload)
    while missing > 0:
        orders.append(_order(chance))
        missing -= size_of(orders[-1]) + len(",")
    return payload


def _order(chance: random.Random) -> Payload:
    customer = chance.randint(1, 99_999)
    return {
        "id": f"ord_{chance.getrandbits(64):016x}",
        "created_at": f"2026-{chance.randint(1, 12):02}-{chance.randint(1, 28):02}T{chance.randint(0, 23):02}:30:00Z",
        "customer": {"id": customer, "email": f"customer{customer}@example.com"},
        "product": chance.choice(_PRODUCTS),
        "quantity": chance.randint(1, 9),
        "price": chance.randint(199, 49_999) / 100,
        "status": chance.choice(_STATUSES),
        "gift": chance.random() < 0.1,
        "coupon": None,
    }


class Generator(Protocol):
    """Makes payloads of one kind."""

    def __call__(self, size: int, *, seed: int = 0) -> Payload:
        """Return a payload of about `size` bytes."""
        ...


KINDS: dict[str, Generator] = {
    **{language: partial(chat, language=language) for language in LANGUAGES},
    "embedding": embedding,
    "image": image,
    "records": records,
}
"""The generator of each kind of payload."""
