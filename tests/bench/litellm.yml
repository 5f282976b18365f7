# Template for ai_gateways.py: the models of ai.yml, without a database.
model_list:
  - {model_name: whole, litellm_params: {model: openai/m, api_base: "http://127.0.0.1:{backend}/whole", api_key: provider-key}}
  - {model_name: burst, litellm_params: {model: openai/m, api_base: "http://127.0.0.1:{backend}/burst", api_key: provider-key}}
