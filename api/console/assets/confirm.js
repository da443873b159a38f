// Further questions, for actions that would do more than their dialog has said.
import { path } from './api.js';
import { ask, field, note } from './dom.js';

const grown = Symbol('grown');

// askCounted is ask for an action that also affects what arrives while its dialog is open, such as a deletion.
// plan says what it affects, preview() reads that again, and describe(plan) shows it.
// submit(limit, form) carries it out, unless it has grown beyond the limit, which is countOf(plan). The user is then asked
// once more, with the sentence unlimited and without a limit, because on a busy topic no number would hold.
// With typedName, the user must type that name the first time.
export async function askCounted({ title, confirm, plan, preview, describe, countOf, unlimited, typedName, submit }) {
  let now;
  const submitFirst = async form => {
    if (typedName && form.name !== typedName.name) throw new Error('The name does not match.');
    try {
      return await submit(countOf(plan), form);
    } catch (error) {
      if (error.setting !== 'at_most') throw error;
      now = await preview();
      return grown;
    }
  };
  const result = await ask({
    title, confirm, danger: true, submit: submitFirst,
    body: [describe(plan), typedName && field(`Type the ${typedName.of}'s name to confirm`, 'name', { required: true })],
  });
  if (result !== grown) return result;
  return ask({
    title, confirm, danger: true, submit: form => submit(undefined, form),
    body: [note('Nothing was done yet, because this now affects more than was shown.', 'bad'), describe(now), note(unlimited, 'warn')],
  });
}

// confirmNewTopic is called before a publish, which would create a missing topic. It asks first, and fails if the user
// declines. Other errors are left to the publish, which needs no right to describe the topic.
export async function confirmNewTopic(view, topic) {
  const missing = await view.get(path`/topics/${topic}`).then(() => false, error => error.code === 'UNKNOWN_TOPIC');
  if (!missing) return;
  const agreed = await ask({
    title: `Create the topic ${topic}`, confirm: 'Create and publish', danger: true, submit: () => true,
    body: note(`There is no topic ${topic}. Publishing creates it, without a queue or group that receives the message.`, 'warn'),
  });
  if (!agreed) throw new Error(`There is no topic ${topic}. Nothing was published.`);
}
