// Prints the schemas of choices-js.json. Needs: npm install zod @sinclair/typebox typebox
import { z } from 'zod';
import { Type as Old } from '@sinclair/typebox';
import New from 'typebox';

const codes = Array.from({ length: 250 }, (_, i) => String.fromCharCode(65 + Math.floor(i / 26), 65 + (i % 26)));
const kinds = codes.slice(0, 30);
const ops = ['add', 'mul', 'sub'];

function typebox(T, recursive) {
  const tree = tags => recursive(self => T.Union([...tags.map(op => T.Object({ left: self, right: self, op })), T.Integer()]));
  const tagged = tree(ops.map(op => T.Literal(op)));
  return {
    tree: tagged,
    untagged: tree([T.Boolean(), T.Null(), T.String({ pattern: '^sub$' })]),
    codes: T.Array(T.Union(codes.map(code => T.Literal(code)))),
    events: T.Array(T.Union(kinds.map(kind => T.Object({ n: T.Integer(), kind: T.Literal(kind) })))),
    tuple: T.Tuple([tagged, tagged, T.Tuple([])]),
  };
}

function zodTree(union, tags) {
  const self = z.lazy(() => z.union([union(tags.map(op => z.object({ left: self, right: self, op }))), z.int()]));
  return self;
}
const tree = zodTree(list => z.discriminatedUnion('op', list), ops.map(op => z.literal(op)));
const zod = {
  tree,
  untagged: zodTree(z.union, [z.boolean(), z.null(), z.string().regex(/^sub$/)]),
  codes: z.array(z.union(codes.map(code => z.literal(code)))),
  events: z.array(z.discriminatedUnion('kind', kinds.map(kind => z.object({ n: z.number(), kind: z.literal(kind) })))),
  tuple: z.tuple([tree, tree, z.tuple([])]),
};

console.log(JSON.stringify({
  'TypeBox 0.34': typebox(Old, Old.Recursive),
  'TypeBox 1': typebox(New, body => New.Cyclic({ Tree: body(New.Ref('Tree')) }, 'Tree')),
  'Zod 4': Object.fromEntries(Object.entries(zod).map(([name, type]) => [name, z.toJSONSchema(type)])),
}));
