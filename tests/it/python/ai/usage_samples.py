"""The classification of usage fields: each occurs in a sample, beside the charges that the sample must cause.

A field that adds no charge is free, or a part or sum of other fields.
To classify a new field, add it here with an amount above zero.
"""

from dataclasses import dataclass

PLAIN = {"input": 1000, "output": 100}
TOKENS = {"input_tokens": 1000, "output_tokens": 100}
USAGE = {
    "chat": {"prompt_tokens": 1000, "completion_tokens": 100, "total_tokens": 1100},
    "responses": {**TOKENS, "total_tokens": 1100},
    "messages": TOKENS,
    "gemini": {"promptTokenCount": 1000, "candidatesTokenCount": 100, "totalTokenCount": 1100},
    "converse": {"inputTokens": 1000, "outputTokens": 100, "totalTokens": 1100},
}
SVG = {"model": "author", "input_tokens": 30, "output_tokens": 20, "reasoning_tokens": 5, "total_tokens": 50}
SVG_CHARGES = {"author/input": 30, "author/output": 20}
PICTURE = {**USAGE["responses"], "input_tokens_details": {"image_tokens": 600, "text_tokens": 400}}
PICTURE_OUTPUT = {"output_tokens_details": {"image_tokens": 90, "text_tokens": 10}}


@dataclass
class Sample:
    api: str
    members: dict
    # Amounts by `unit`, or by `model/unit` for a model other than the requested one. The model `declined` is free.
    charges: dict
    tier: str


def sample(api, usage=None, charges=PLAIN, tier="standard", **members):
    usage = USAGE.get(api, {}) | (usage or {})
    return Sample(api, {"usageMetadata" if api == "gemini" else "usage": usage or None, **members}, charges, tier)


def of(model, charges):
    return {f"{model}/{unit}": amount for unit, amount in charges.items()}


def openai():
    prompt = {
        "audio_tokens": 200,
        "image_tokens": 50,
        "text_tokens": 750,
        "cached_tokens": 300,
        "cache_write_tokens": 40,
    }
    output = {
        "audio_tokens": 30,
        "text_tokens": 70,
        "reasoning_tokens": 9,
        "accepted_prediction_tokens": 8,
        "rejected_prediction_tokens": 7,
    }
    charges = {
        "input": 410,
        "audioInput": 200,
        "imageInput": 50,
        "cachedInput": 300,
        "cacheWrite": 40,
        "output": 70,
        "audioOutput": 30,
    }
    yield sample("chat", {"prompt_tokens_details": prompt, "completion_tokens_details": output}, charges)
    prompt = {
        "cached_tokens": 300,
        "cache_write_tokens": 50,
        "cache_write_tokens_details": {"ttl_12h_tokens": 20, "ttl_30m_tokens": 30},
    }
    charges = {"input": 650, "cachedInput": 300, "cacheWrite": 30, "cacheWriteLong": 20, "output": 100}
    yield sample(
        "responses", {"input_tokens_details": prompt, "output_tokens_details": {"reasoning_tokens": 9}}, charges
    )
    for stated in ("auto", "default", "fast", "priority", "flex", "scale", "ultrafast"):
        tier = {"auto": "standard", "default": "standard", "fast": "priority"}.get(stated, stated)
        yield from (sample(api, tier=tier, service_tier=stated) for api in ("chat", "responses"))
    # The client's own strings, which the provider echoes.
    yield sample("responses", metadata={"service_tier": "flex", "usage": "none"})


def openai_tools():
    def calls(names):
        return [{"type": f"{name}_call"} for name in names.split()]

    yield sample(
        "responses", output=calls("apply_patch clock computer custom_tool function local_shell mcp shell tool_search")
    )
    yield sample("responses", {}, PLAIN | {"fileSearch": 2}, output=calls("file_search file_search"))
    yield sample("responses", {}, PLAIN | {"codeExecution": 1}, output=calls("code_interpreter"))
    yield sample(
        "responses",
        {},
        PLAIN | {"codeExecution": 1},
        output=[{"type": "shell_call", "environment": {"type": "container_reference"}}],
    )
    yield sample("responses", {}, PLAIN | {"otherTool": 2}, output=calls("video_metadata video_read"))
    searches = [{"type": "web_search_call", "action": {"type": action}} for action in ("search", "open_page", "search")]
    yield sample("responses", {}, PLAIN | {"search": 2}, output=searches)
    yield sample(
        "responses", {}, PLAIN | {"search": 5}, output=searches, tool_usage={"web_search": {"num_requests": 5}}
    )
    yield sample(
        "responses",
        {},
        PLAIN | SVG_CHARGES | {"image_generation/image": 1},
        output=[{"type": "image_generation_call", "svg_usage": SVG}],
    )
    cached = {"cached_tokens": 150, "cached_tokens_details": {"cached_image_tokens": 100, "cached_text_tokens": 50}}
    charges = {
        "input": 350,
        "imageInput": 500,
        "cachedInput": 50,
        "cachedImageInput": 100,
        "imageOutput": 90,
        "output": 10,
    }
    yield sample(
        "responses",
        {},
        PLAIN | of("image_generation", charges),
        tool_usage={"image_gen": PICTURE | PICTURE_OUTPUT | cached},
    )


def other_endpoints():
    yield sample("embeddings", {"prompt_tokens": 70, "total_tokens": 70}, {"input": 70})
    charges = {"input": 400, "imageInput": 600, "imageOutput": 90, "output": 10}
    yield sample("images", PICTURE | PICTURE_OUTPUT, charges | SVG_CHARGES, svg_usage=SVG)
    yield sample("images", {}, {"image": 2}, data=[{"url": "a"}, {"b64_json": "AA=="}])
    heard = {**USAGE["responses"], "type": "tokens", "input_token_details": {"audio_tokens": 900, "text_tokens": 100}}
    yield sample("audio", heard, {"input": 100, "audioInput": 900, "output": 100})
    yield sample("audio", {"type": "duration", "seconds": 59.5}, {"second": 60})
    yield sample("audio", {}, {"second": 9}, duration=8.47)
    yield sample("speech", {}, {"character": 5})
    yield sample("rerank", {"total_tokens": 70}, {"input": 70})
    yield sample("rerank", {}, {"rerank": 2}, meta={"billed_units": {"search_units": 2}})
    yield sample(
        "chat",
        {"prompt_cache_hit_tokens": 300, "prompt_cache_miss_tokens": 700},
        PLAIN | {"input": 700, "cachedInput": 300},
    )
    statistics = {"token_count": 70, "truncated": True, "tokensDetails": [{"modality": "TEXT", "tokenCount": 70}]}
    predictions = [{"embeddings": {"values": [0.5], "statistics": statistics}}]
    yield sample("vertex", {}, {"input": 70}, predictions=predictions, metadata={"billableCharacterCount": 250})


def anthropic():
    retention = {"ephemeral_1h_input_tokens": 20, "ephemeral_5m_input_tokens": 30}
    cache = {"cache_read_input_tokens": 300, "cache_creation_input_tokens": 50, "cache_creation": retention}
    cached = PLAIN | {"cachedInput": 300, "cacheWrite": 30, "cacheWriteLong": 20}
    yield sample("messages", {**cache, "output_tokens_details": {"thinking_tokens": 9}}, cached)
    for tier in ("standard", "priority", "batch"):
        yield sample("messages", {"service_tier": tier, "speed": "standard", "inference_geo": "global"}, tier=tier)
    yield sample("messages", {"speed": "fast", "inference_geo": "us"}, tier="fast+us")
    turn, twice = {"type": "message", **TOKENS}, {"input": 2000, "output": 200}
    yield sample("messages", {"iterations": [{"type": "compaction", **TOKENS}, turn]}, twice)
    advice = {"type": "advisor_message", "model": "advisor", **TOKENS, **cache}
    yield sample("messages", {"output_tokens": 200, "iterations": [turn, advice, turn]}, twice | of("advisor", cached))
    hops = [
        {**turn, "model": "declined", "output_tokens": 0},
        {**turn, "model": "second"},
        {"type": "fallback_message", "model": "third", **TOKENS},
    ]
    yield sample("messages", {"iterations": hops}, {"declined/input": 1000} | of("second", PLAIN) | of("third", PLAIN))
    # A redeemed credit has already moved tokens from cache writes to cache reads.
    for status in ({"type": "redeemed"}, {"type": "not_applied", "reason": "expired", "remove_to_redeem": ["tools"]}):
        yield sample("messages", {"fallback_credit": {"status": status}})
    names = "advisor bash_code_execution code_execution text_editor_code_execution"
    names += " tool_search_tool_bm25 tool_search_tool_regex web_fetch web_search"
    blocks = [{"type": "server_tool_use", "name": name} for name in names.split()]
    yield sample("messages", {}, PLAIN | {"search": 1, "codeExecution": 3}, content=blocks)
    counts = {"web_search_requests": 2, "web_fetch_requests": 3, "future_requests": 4}
    yield sample("messages", {"server_tool_use": counts}, PLAIN | {"search": 2, "otherTool": 4})


def google():
    def each(tokens):
        names = ("AUDIO", "IMAGE", "VIDEO", "DOCUMENT", "TEXT", "MODALITY_UNSPECIFIED")
        return [{"modality": name, "tokenCount": tokens * n} for n, name in enumerate(names, 1)]

    usage = {"promptTokensDetails": each(20), "toolUsePromptTokenCount": 21, "toolUsePromptTokensDetails": each(1)}
    yield sample("gemini", usage, PLAIN | {"input": 895, "audioInput": 21, "imageInput": 42, "videoInput": 63})
    usage = {"cachedContentTokenCount": 210, "cacheTokensDetails": each(10), "promptTokensDetails": each(50)[:1]}
    yield sample(
        "gemini",
        usage,
        PLAIN | {"input": 750, "audioInput": 40, "cachedInput": 180, "cachedAudioInput": 10, "cachedImageInput": 20},
    )
    usage = {"thoughtsTokenCount": 50, "candidatesTokensDetails": each(2)}
    yield sample("gemini", usage, PLAIN | {"output": 138, "audioOutput": 2, "imageOutput": 4, "videoOutput": 6})
    for stated in ("unspecified", "standard", "flex", "priority"):
        yield sample("gemini", {"serviceTier": stated}, tier=stated.replace("unspecified", "standard"))
    traffic = {"TRAFFIC_TYPE_UNSPECIFIED": "standard", "ON_DEMAND": "standard", "PROVISIONED_THROUGHPUT": "reserved"}
    for stated, tier in (
        traffic | {f"ON_DEMAND_{tier.upper()}": tier for tier in ("flex", "priority", "offpeak")}
    ).items():
        yield sample("gemini", {"trafficType": stated}, tier=tier)
    grounding = {
        "webSearchQueries": ["a", "", "b"],
        "imageSearchQueries": ["c"],
        "retrievalQueries": ["d"],
        "groundingChunks": [{"maps": {}}],
    }
    yield sample("gemini", {}, PLAIN | {"search": 3, "fileSearch": 1, "mapsSearch": 1}, groundingMetadata=grounding)
    free = {
        "googleMapsWidgetContextToken": "t",
        "groundingSupports": [{}],
        "retrievalMetadata": {},
        "searchEntryPoint": {},
        "sourceFlaggingUris": [{}],
    }
    yield sample("gemini", groundingMetadata=free)


def bedrock():
    details = [{"ttl": "1h", "inputTokens": 20}, {"ttl": "5m", "inputTokens": 30}]
    usage = {"cacheReadInputTokens": 300, "cacheWriteInputTokens": 50, "cacheDetails": details}
    yield sample("converse", usage, PLAIN | {"cachedInput": 300, "cacheWrite": 30, "cacheWriteLong": 20})
    for stated in ("default", "flex", "priority", "reserved"):
        yield sample(
            "converse",
            tier=stated.replace("default", "standard"),
            serviceTier={"type": stated},
            performanceConfig={"latency": "standard"},
        )
    yield sample("converse", tier="optimized", performanceConfig={"latency": "optimized"})
    yield sample("converse", {}, of("routed", PLAIN), trace={"promptRouter": {"invokedModelId": "routed"}})
    policies = ("automatedReasoning", "content", "contextualGrounding", "sensitiveInformation", "topic", "word")
    units = {f"{name}PolicyUnits": 1 for name in policies} | {"contentPolicyImageUnits": 1}
    units |= {"sensitiveInformationPolicyFreeUnits": 50, "automatedReasoningPolicies": 1}
    yield sample(
        "converse",
        {},
        PLAIN | {"guardrail": 7},
        trace={"guardrail": {"inputAssessment": {"id": {"invocationMetrics": {"usage": units}}}}},
    )


SAMPLES = [*openai(), *openai_tools(), *other_endpoints(), *anthropic(), *google(), *bedrock()]


def paths(path, value):
    yield f"{path}={value}" if isinstance(value, str) else path
    yield path
    if isinstance(value, dict):
        for name, inner in value.items():
            yield from paths(f"{path}.{name}", inner)
    elif isinstance(value, list):
        for inner in value:
            yield from paths(path, inner)


def classified():
    """In the notation of `usage_fields`."""
    return {
        path for one in SAMPLES for name, value in one.members.items() for path in paths(f"{one.api}:{name}", value)
    }
