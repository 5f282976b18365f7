// Runs a tool loop with Vercel's AI SDK in each of its formats, whole and streamed, and prints the final texts.
import process from 'node:process';
import {createAnthropic} from '@ai-sdk/anthropic';
import {createOpenAI} from '@ai-sdk/openai';
import {generateText, stepCountIs, streamText, tool} from 'ai';
import {z} from 'zod';

globalThis.AI_SDK_LOG_WARNINGS = false;
const settings = {baseURL: `${process.argv.at(-1)}/v1`, apiKey: 'k'};
const openai = createOpenAI(settings);
const results = [];
for (const model of [openai('m'), openai.chat('m'), createAnthropic(settings)('m')]) {
  const asked = {
    model,
    prompt: 'Add 1 and 2, then add 2 more.',
    tools: {add: tool({inputSchema: z.object({a: z.number(), b: z.number()}), execute: ({a, b}) => a + b})},
    providerOptions: {openai: {reasoningEffort: 'medium', forceReasoning: true}, anthropic: {thinking: {type: 'adaptive'}}},
    stopWhen: stepCountIs(3),
  };
  results.push((await generateText(asked)).text, await streamText(asked).text);
}
console.log(JSON.stringify(results));
