"""What translation does with each type in the SDKs of OpenAI and Anthropic. A row is a class and a sample."""

from classified import OMITTED, REJECTED, TRANSLATED

# Valid as text, as a name and as Base64.
MARK = "Marker12"
TEXT, SCHEMA = {"type": "text", "text": MARK}, {"type": "object", "properties": {}}
IMAGE, PDF = f"data:image/png;base64,{MARK}", f"data:application/pdf;base64,{MARK}"
FUNCTION = {"type": "function", "name": MARK, "parameters": SCHEMA}
CALL = {"name": MARK, "arguments": "{}"}


def table(translated, omitted="", rejected=""):
    """Each table also rejects a type that no SDK has."""
    rows = {name: (OMITTED, {}) for name in omitted.split()}
    rows |= {name: (REJECTED, {}) for name in [*rejected.split(), "invented"]}
    return rows | {name: (TRANSLATED, sample) for name, sample in translated.items()}


RESPONSES_PARTS = {
    "input_text": {"text": MARK},
    "input_image": {"image_url": IMAGE},
    "input_file": {"file_data": PDF},
    "input_audio": {"audio_url": f"data:audio/wav;base64,{MARK}"},
}
MESSAGES_PARTS = {
    "text": {"text": MARK},
    "image": {"source": {"type": "base64", "media_type": "image/png", "data": MARK}},
    "document": {"source": {"type": "text", "data": "Text"}, "context": MARK},
    "search_result": {"source": "wiki", "title": "Title", "content": [TEXT]},
}
# Rejected in both directions.
RESPONSES_ITEMS = """computer_call computer_call_output configuration_update image_generation_call code_interpreter_call
    local_shell_call local_shell_call_output shell_call shell_call_output apply_patch_call apply_patch_call_output
    mcp_approval_request mcp_approval_response program program_output video_metadata_call video_metadata_call_output
    video_read_call video_read_call_output multi_agent_call multi_agent_call_output"""
MESSAGES_BLOCKS = """code_execution_tool_result bash_code_execution_tool_result text_editor_code_execution_tool_result
    container_upload"""
# Omitted from responses, but a history may depend on them.
RESPONSES_TRACES = "mcp_call mcp_list_tools clock_call clock_call_output compaction reasoning_deadline"
MESSAGES_TRACES = """server_tool_use web_search_tool_result web_fetch_tool_result advisor_tool_result
    tool_search_tool_result mcp_tool_use mcp_tool_result mcp_tool_listing compaction"""

REQUESTS = {
    "Chat role": table(
        {role: {} for role in ["system", "developer", "user", "assistant", "tool"]}, rejected="function"
    ),
    "Chat message field": table(
        {"content": MARK, "refusal": MARK, "tool_calls": [{"id": "c", "type": "function", "function": CALL}]},
        omitted="name",
        rejected="audio function_call",
    ),
    "Chat request part": table(
        {
            "text": {"text": MARK},
            "refusal": {"refusal": MARK},
            "image_url": {"image_url": {"url": IMAGE}},
            "file": {"file": {"file_data": PDF}},
            "input_audio": {"input_audio": {"format": "wav", "data": MARK}},
        }
    ),
    "Chat earlier call": table({"function": {"function": CALL}, "custom": {"custom": {"name": "f", "input": MARK}}}),
    "Chat tool": table({"function": {"function": {"name": MARK}}}) | {"custom": (REJECTED, {"custom": {"name": MARK}})},
    "Responses request item": table(
        {
            "message": {"role": "user", "content": MARK},
            "function_call": {"call_id": "c", **CALL},
            "function_call_output": {"call_id": "c", "output": MARK},
            "custom_tool_call": {"call_id": "c", "name": "f", "input": MARK},
            "custom_tool_call_output": {"call_id": "c", "output": MARK},
            "tool_search_call": {"call_id": "c", "execution": "client", "arguments": {"query": MARK}},
            "tool_search_output": {"execution": "server", "tools": [FUNCTION]},
            "additional_tools": {"tools": [FUNCTION]},
            "agent_message": {"author": "a", "recipient": "b", "content": [{"type": "input_text", "text": MARK}]},
            "current_time_reminder": {"current_time": MARK},
        },
        omitted="web_search_call file_search_call",
        rejected=f"{RESPONSES_ITEMS} {RESPONSES_TRACES} compaction_trigger item_reference",
    )
    | {"reasoning": (OMITTED, {"summary": [{"type": "summary_text", "text": MARK}], "encrypted_content": MARK})},
    "Responses request part": table(
        {**RESPONSES_PARTS, "output_text": {"text": MARK}, "refusal": {"refusal": MARK}},
        rejected="input_video_reference encrypted_content",
    ),
    "Responses tool result": table(RESPONSES_PARTS),
    "Responses tool": table(
        {
            "function": FUNCTION,
            "custom": {"name": MARK},
            "namespace": {"name": "n", "description": MARK, "tools": [{**FUNCTION, "name": "g"}]},
            "tool_search": {"execution": "client", "description": MARK, "parameters": SCHEMA},
        },
        omitted="web_search web_search_2025_08_26 web_search_preview web_search_preview_2025_03_11",
        rejected="""file_search computer computer_use_preview mcp code_interpreter clock programmatic_tool_calling
            image_generation local_shell shell apply_patch video_read""",
    ),
    "Messages request block": table(
        {
            **MESSAGES_PARTS,
            "tool_use": {"id": "c", "name": MARK, "input": {}},
            "tool_result": {"tool_use_id": "c", "content": MARK},
            "tool_addition": {"tool": {"type": "tool_reference", "name": MARK}},
            "tool_removal": {"tool": {"type": "tool_reference", "name": MARK}},
        },
        omitted="fallback",
        rejected=f"{MESSAGES_BLOCKS} {MESSAGES_TRACES}",
    )
    | {"thinking": (OMITTED, {"thinking": MARK, "signature": MARK}), "redacted_thinking": (OMITTED, {"data": MARK})},
    "Messages source": table(
        {
            "base64": {"media_type": "application/pdf", "data": MARK},
            "text": {"data": MARK},
            "content": {"content": [TEXT]},
            "url": {"url": f"https://example.com/{MARK}"},
        },
        rejected="file",
    ),
    "Messages tool result": table({**MESSAGES_PARTS, "tool_reference": {"tool_name": MARK}}, rejected="browser_state"),
    "Messages tool": table(
        {"custom": {"name": "g", "input_schema": SCHEMA, "input_examples": [{"a": MARK}]}},
        omitted="""web_search_20250305 web_search_20260209 web_search_20260318 web_fetch_20250910 web_fetch_20260209
            web_fetch_20260309 web_fetch_20260318 tool_search_tool_bm25 tool_search_tool_bm25_20251119
            tool_search_tool_regex tool_search_tool_regex_20251119""",
        rejected="""bash_20241022 bash_20250124 code_execution_20250522 code_execution_20250825 code_execution_20260120
            code_execution_20260521 browser_toolset_20260801 computer_20241022 computer_20250124 computer_20251124
            computer_toolset_20260801 memory_20250818 text_editor_20241022 text_editor_20250124 text_editor_20250429
            text_editor_20250728 advisor_20260301 mcp_toolset wait_20261101""",
    ),
}

RESPONSES = {
    "Chat response field": table(
        {"content": MARK, "refusal": MARK, "function_call": CALL, "tool_calls": [{"id": "c", "function": CALL}]},
        omitted="annotations",
        rejected="audio images",
    ),
    "Chat response part": table(
        {"text": TEXT, "thinking": {"thinking": [TEXT]}}, omitted="reference", rejected="image_url"
    ),
    "Chat response call": table({"function": {"function": CALL}}, rejected="custom"),
    "Responses output item": table(
        {
            "message": {"content": [{"type": "output_text", "text": MARK}]},
            "reasoning": {"summary": [{"type": "summary_text", "text": MARK}]},
            "function_call": CALL,
        },
        omitted=f"{RESPONSES_TRACES} web_search_call file_search_call current_time_reminder",
        rejected=f"""{RESPONSES_ITEMS} function_call_output custom_tool_call custom_tool_call_output tool_search_call
            tool_search_output additional_tools agent_message""",
    ),
    "Responses output part": table({"output_text": {"text": MARK}, "refusal": {"refusal": MARK}}),
    "Responses reasoning part": table({"summary_text": {"text": MARK}, "reasoning_text": {"text": MARK}}),
    "Messages response block": table(
        {
            "text": TEXT,
            "thinking": {"thinking": MARK},
            "redacted_thinking": {"data": MARK},
            "tool_use": {"id": "c", "name": MARK, "input": {}},
        },
        omitted=f"{MESSAGES_TRACES} fallback",
        rejected=MESSAGES_BLOCKS,
    ),
    "Messages delta": table(
        {
            "text_delta": {"text": MARK},
            "thinking_delta": {"thinking": MARK},
            "signature_delta": {"signature": MARK},
            "input_json_delta": {"partial_json": f'{{"a": "{MARK}"}}'},
        },
        omitted="citations_delta compaction_delta",
    ),
}
# Clients and servers add fields of their own to a message, which are not content.
del REQUESTS["Chat message field"]["invented"], RESPONSES["Chat response field"]["invented"]

STOPS = {
    "Chat stop": table(
        {"stop": "end", "length": "length", "tool_calls": "tool", "function_call": "tool", "content_filter": "refusal"}
    ),
    "Responses status": table({"completed": "end"}, rejected="failed cancelled queued in_progress incomplete"),
    "Responses stop": table(
        {"max_output_tokens": "length", "content_filter": "refusal"},
        rejected="max_messages steered reasoning_deadline_exceeded",
    ),
    "Messages stop": table(
        {
            "end_turn": "end",
            "stop_sequence": "end",
            "max_tokens": "length",
            "model_context_window_exceeded": "length",
            "tool_use": "tool",
            "refusal": "refusal",
        },
        rejected="pause_turn server_timeout compaction schema_enforcement_failed",
    ),
}
