"""Lists what the pinned SDKs' responses can say about cost.

A field is written as `API:path`, and a value of an enumeration as `API:path=value`.
"""

import enum
import re

from classified import leaves
from pydantic import BaseModel

ABOUT_COST = re.compile("usage|tier|cost|bill|performance", re.IGNORECASE)


def members(leaf):
    if not (isinstance(leaf, type) and issubclass(leaf, BaseModel)):
        return {}
    if "ForwardRef" in str(leaf.model_fields):
        leaf.model_rebuild()
    return {field.alias or name: field.annotation for name, field in leaf.model_fields.items()}


def walk(path, annotation):
    for leaf in leaves(annotation):
        if members(leaf):
            for name, inner in members(leaf).items():
                yield from walk(f"{path}.{name}", str if name in ("model", "reason") else inner)
        elif isinstance(leaf, enum.EnumType):
            yield from (f"{path}={member.value}" for member in leaf)
        elif leaf is not type(None):
            yield f"{path}={leaf}" if isinstance(leaf, str) else path


def walk_shape(path, shape):
    if shape.type_name == "structure":
        for name, inner in shape.members.items():
            yield from walk_shape(f"{path}.{name}", inner)
    elif shape.type_name == "list":
        yield from walk_shape(path, shape.member)
    else:
        yield from [f"{path}={value}" for value in getattr(shape, "enum", [])] or [path]


def in_sdks():
    import botocore.session
    from anthropic import types as anthropic
    from anthropic.types import beta
    from google.genai import types as google
    from openai import types as openai
    from openai.types import audio, chat, responses

    roots = {
        "chat:": [chat.ChatCompletion, chat.ChatCompletionChunk, openai.Completion],
        "embeddings:": [openai.CreateEmbeddingResponse],
        "responses:": [responses.Response, responses.CompactedResponse],
        "responses:output.": leaves(responses.ResponseOutputItem),
        "images:": [openai.ImagesResponse, openai.ImageGenCompletedEvent, openai.ImageEditCompletedEvent],
        "audio:": [
            audio.Transcription,
            audio.TranscriptionVerbose,
            audio.TranscriptionDiarized,
            audio.TranscriptionTextDoneEvent,
            audio.TranslationVerbose,
        ],
        "moderations:": [openai.ModerationCreateResponse],
        "messages:": [
            anthropic.Message,
            anthropic.RawMessageDeltaEvent,
            beta.BetaMessage,
            beta.BetaRawMessageDeltaEvent,
        ],
        "gemini:": [google.GenerateContentResponse],
    }
    for prefix, models in roots.items():
        for name, annotation in (member for model in models for member in members(model).items()):
            if ABOUT_COST.search(name):
                yield from walk(prefix + name, annotation)
    # Server tools show only in the output.
    for item in leaves(responses.ResponseOutputItem):
        yield from (name for name in walk("responses:output.type", members(item)["type"]) if name.endswith("_call"))
    for block in (anthropic.ServerToolUseBlock, beta.BetaServerToolUseBlock):
        yield from walk("messages:content.name", members(block)["name"])
    yield from (f"gemini:groundingMetadata.{name}" for name in members(google.GroundingMetadata))
    yield from (
        "vertex:predictions.embeddings.statistics." + name.replace("tokenCount", "token_count")
        for name in members(google.ContentEmbeddingStatistics)
    )
    yield from walk("vertex:metadata", google.EmbedContentMetadata)
    bedrock = botocore.session.get_session().get_service_model("bedrock-runtime")
    for root in ("ConverseResponse", "ConverseStreamMetadataEvent"):
        for name, shape in bedrock.shape_for(root).members.items():
            if ABOUT_COST.search(name):
                yield from walk_shape(f"converse:{name}", shape)
    yield from walk_shape(
        "converse:trace.guardrail.inputAssessment.id.invocationMetrics.usage", bedrock.shape_for("GuardrailUsage")
    )
    yield from walk_shape("converse:trace.promptRouter", bedrock.shape_for("PromptRouterTrace"))
