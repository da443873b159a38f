// Lists the public names, types and defaults of the TypeScript client in a directory, one fact on each line.
import { createRequire } from 'node:module';
import { resolve } from 'node:path';
import { fileURLToPath } from 'node:url';

const tools = fileURLToPath(new URL('../../../../client/typescript/', import.meta.url));
const ts = createRequire(tools)('typescript');
const sources = resolve(process.argv[2], 'src');
const entry = resolve(sources, 'index.ts');
const program = ts.createProgram([entry], {
  strict: true,
  module: ts.ModuleKind.NodeNext,
  lib: ['lib.esnext.d.ts'],
  types: ['node'],
  typeRoots: [resolve(tools, 'node_modules/@types')],
});
const checker = program.getTypeChecker();
const facts = new Set();
const optionNames = new Set();

const isOwn = node => node.getSourceFile().fileName.startsWith(sources);
const isOptional = symbol => Boolean(symbol.flags & ts.SymbolFlags.Optional);
const isPublic = symbol =>
  !symbol.name.startsWith('#') &&
  symbol.declarations?.some(d => isOwn(d) && !(ts.getCombinedModifierFlags(d) & ts.ModifierFlags.NonPublicAccessibilityModifier));

// Types are listed by their structure, so that they may be renamed and unions may grow. `input` is true for what a
// program passes in, where a new required property would break it.
function describe(path, type, input, outer = []) {
  if (outer.includes(type)) return;
  const within = [...outer, type];
  if (type.isUnion()) {
    for (const member of type.types) describe(path, member, input, within);
    return;
  }
  const properties = type.getProperties().filter(isPublic);
  const signatures = [...type.getCallSignatures(), ...type.getConstructSignatures()].filter(s => !s.declaration || isOwn(s.declaration));
  const values = type.getStringIndexType();
  for (const signature of signatures) describeCall(path, signature, input, within);
  for (const property of properties) {
    if (input && isOptional(property)) optionNames.add(property.name);
    if (!input && !isOptional(property)) facts.add(`${path}.${property.name} is always present`);
    describe(`${path}.${property.name}`, checker.getTypeOfSymbol(property), input, within);
  }
  if (input && properties.length > 0) {
    facts.add(`${path} requires {${properties.filter(p => !isOptional(p)).map(p => p.name).sort()}}`);
  }
  if (values) describe(`${path}[string]`, values, input, within);
  if (values || properties.length + signatures.length > 0) return;
  facts.add(`${path}: ${type.symbol?.name ?? checker.typeToString(type)}`);
  const [element] = type.objectFlags & ts.ObjectFlags.Reference ? checker.getTypeArguments(type) : [];
  if (element && !element.isTypeParameter()) describe(`${path}<>`, element, input, within);
}

function describeCall(path, signature, input, within) {
  for (let n = signature.minArgumentCount; n <= signature.parameters.length; n++) facts.add(`${path} takes ${n} arguments`);
  signature.parameters.forEach((parameter, i) => describe(`${path}(${i})`, checker.getTypeOfSymbol(parameter), !input, within));
  describe(`${path}()`, signature.getReturnType(), input, within);
}

function describeBases(name, type) {
  for (const base of type.getBaseTypes() ?? []) {
    if (exported.some(s => s.name === base.symbol.name) || !base.symbol.declarations.some(isOwn)) facts.add(`${name} extends ${base.symbol.name}`);
    describeBases(name, base);
  }
}

// Types do not carry defaults, so they are found in the source: { option = constant }, or option ?? constant.
function findDefaults(node) {
  let name, value;
  if (ts.isBindingElement(node)) {
    [name, value] = [node.propertyName ?? node.name, node.initializer];
  } else if (ts.isBinaryExpression(node) && node.operatorToken.getText().startsWith('??')) {
    [name, value] = [node.left.name ?? node.left, node.right];
  }
  if (value && optionNames.has(name.getText())) {
    // A newer option may raise a default, as in Math.max(constant, other).
    const candidates = ts.isCallExpression(value) && value.expression.getText() === 'Math.max' ? value.arguments : [value];
    for (const type of candidates.map(candidate => checker.getTypeAtLocation(candidate))) {
      if (type.flags & ts.TypeFlags.Literal) facts.add(`option ${name.getText()} defaults to ${checker.typeToString(type)}`);
    }
  }
  if ((ts.isIdentifier(node) || ts.isStringLiteral(node)) && /^(MILLRACE_\w+|http:\/\/[\d.:]+)$/.test(node.text)) {
    facts.add(`is configured by ${node.text}`);
  }
  ts.forEachChild(node, findDefaults);
}

const exported = checker.getExportsOfModule(checker.getSymbolAtLocation(program.getSourceFile(entry)));
for (const alias of exported) {
  const { name } = alias;
  const symbol = alias.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(alias) : alias;
  const declared = checker.getDeclaredTypeOfSymbol(symbol);
  const isValue = symbol.flags & ts.SymbolFlags.Value && !alias.declarations.some(ts.isTypeOnlyImportOrExportDeclaration);
  facts.add(`exports the ${isValue ? 'value' : 'type'} ${name}`);
  describe(name, isValue ? checker.getTypeOfSymbol(symbol) : declared, declared.getCallSignatures().length > 0);
  if (symbol.flags & ts.SymbolFlags.Class) describeBases(name, declared);
}
program.getSourceFiles().filter(isOwn).forEach(findDefaults);
console.log([...facts].sort().join('\n'));
