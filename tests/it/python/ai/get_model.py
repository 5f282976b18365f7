"""get_model.py FILE: downloads SmolLM2-135M-Instruct (Hugging Face, Apache-2.0) and writes it as llama-server reads it."""
import json, os, sys, urllib.request

import gguf, numpy


def get(name):
    hub = os.environ.get("HF_ENDPOINT", "https://huggingface.co")
    with urllib.request.urlopen(f"{hub}/HuggingFaceTB/SmolLM2-135M-Instruct/resolve/main/{name}", timeout=300) as answer:
        return answer.read()


config, tokenizer, chat = (json.loads(get(f"{name}.json")) for name in ("config", "tokenizer", "tokenizer_config"))
out = gguf.GGUFWriter(sys.argv[1] + ".new", "llama")
for ours, theirs in dict(context_length="max_position_embeddings", embedding_length="hidden_size", block_count="num_hidden_layers", feed_forward_length="intermediate_size",
                         head_count="num_attention_heads", head_count_kv="num_key_value_heads", layer_norm_rms_eps="rms_norm_eps", rope_freq_base="rope_theta",
                         bos_token_id="bos_token_id", eos_token_id="eos_token_id").items():
    getattr(out, f"add_{ours}")(config[theirs])
vocabulary, special = tokenizer["model"]["vocab"], {token["id"] for token in tokenizer["added_tokens"]}
out.add_tokenizer_model("gpt2")
out.add_tokenizer_pre("smollm")
out.add_token_list(sorted(vocabulary, key=vocabulary.get))
out.add_token_types([gguf.TokenType.CONTROL if n in special else gguf.TokenType.NORMAL for n in range(len(vocabulary))])
out.add_token_merges([merge if isinstance(merge, str) else " ".join(merge) for merge in tokenizer["model"]["merges"]])
out.add_chat_template(chat["chat_template"])

weights, names = get("model.safetensors"), gguf.get_tensor_name_map(gguf.MODEL_ARCH.LLAMA, config["num_hidden_layers"])
start = 8 + int.from_bytes(weights[:8], "little")
for name, told in json.loads(weights[8:start]).items():
    if name == "__metadata__":
        continue
    begin, end = told["data_offsets"]
    # bfloat16 is the upper half of a float.
    values = (numpy.frombuffer(weights[start + begin:start + end], "<u2").astype("<u4") << 16).view("<f4").reshape(told["shape"])
    if "q_proj" in name or "k_proj" in name:
        # llama.cpp rotates neighbours, where these weights rotate the two halves of a head.
        half = config["hidden_size"] // config["num_attention_heads"] // 2
        values = values.reshape(-1, 2, half, values.shape[1]).swapaxes(1, 2).reshape(values.shape)
    out.add_tensor(names.get_name(name, try_suffixes=(".weight",)), values.astype("<f2") if values.ndim > 1 else values)
out.write_header_to_file()
out.write_kv_data_to_file()
out.write_tensors_to_file()
out.close()
os.rename(sys.argv[1] + ".new", sys.argv[1])
