"""Flattens SQuAD's nested files, in which articles hold paragraphs and paragraphs hold questions."""

from typing import Any

from raft_ray.storage.json_files import Unusable


def squad_questions(record: dict[str, Any] | Unusable) -> list[dict[str, Any]] | None:
    """Flattens a SQuAD-format file or article into one dict per question, with its context and answers.

    Returns None if `record` is not in SQuAD's nested format.

    Raises `Unusable` where a nested part is missing.
    """
    articles = record.get("data", [record]) if isinstance(record, dict) else None
    if not (isinstance(articles, list) and _has(articles, "paragraphs") and _has(articles[0]["paragraphs"], "qas")):
        return None
    try:
        return [
            {
                "context": paragraph["context"],
                "question": asked["question"],
                "answers": list(dict.fromkeys(answer["text"] for answer in asked["answers"])),
                "is_impossible": not asked["answers"],
            }
            for article in articles
            for paragraph in article["paragraphs"]
            for asked in paragraph["qas"]
        ]
    except (KeyError, TypeError) as error:
        raise Unusable(
            f"is nested as SQuAD is, but a part is missing or of another type ({error}); repair it"
        ) from None


def _has(items: Any, name: str) -> bool:
    return isinstance(items, list) and bool(items) and isinstance(items[0], dict) and name in items[0]
