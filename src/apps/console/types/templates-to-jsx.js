/**
 * Copies the modules of `web/` to `generated/web/`, with JSX in place of the markup in each `html`
 * template.
 *
 * TypeScript treats a template as text. In JSX, it checks the props of components and infers the
 * parameters of callbacks. The copies are only checked and never run. They keep the line numbers of
 * the originals.
 */

import fs from "node:fs";
import path from "node:path";
import ts from "typescript";

/** Stands for the expression with this index while the markup is converted. */
const PLACEHOLDER = /\0(\d+)\0/g;
const TAG_OR_TEXT = /<(\/?)([^\s/>]*)((?:"[^"]*"|[^">])*)>|[^<]+/g;
const ATTRIBUTE_VALUE = /"([^"]*)"|(?:\.\.\.)?\0\d+\0/g;

function attributeValue(value, quoted) {
  return quoted === undefined ? `{${value}}` : `{\`${quoted.replace(PLACEHOLDER, "${$&}")}\`}`;
}

function toJsx(markup) {
  const openTags = [];
  return markup.replace(TAG_OR_TEXT, (text, slash, name, attributes) => {
    if (name === undefined) return text.replace(/[{}>]/g, "_").replace(PLACEHOLDER, "{$&}");
    if (slash) return `</${openTags.pop()}>`;
    if (!attributes.endsWith("/")) openTags.push(name);
    return `<${name}${attributes.replace(ATTRIBUTE_VALUE, attributeValue)}>`;
  });
}

function convertTemplate(template) {
  const spans = template.templateSpans ?? [];
  const markup =
    (template.head ?? template).rawText +
    spans.map((span, i) => `\0${i}\0${span.literal.rawText}`).join("");
  const expressions = spans.map((span) => convert(span).slice(0, -span.literal.getWidth()));
  return `\`\${<>${toJsx(markup).replace(PLACEHOLDER, (_, i) => expressions[i])}</>}\``;
}

/** Returns the source text of a node, including the comments before it. */
function convert(node) {
  if (ts.isTaggedTemplateExpression(node) && node.tag.getText() === "html") {
    return node.tag.getFullText() + convertTemplate(node.template);
  }
  const source = node.getSourceFile().text;
  let [text, position] = ["", node.pos];
  node.forEachChild((child) => {
    text += source.slice(position, child.pos) + convert(child);
    position = child.end;
  });
  return text + source.slice(position, node.end);
}

fs.rmSync("generated/web", { recursive: true, force: true });
for (const name of fs.readdirSync("../web", { recursive: true })) {
  if (!name.endsWith(".js") || name.startsWith("vendor")) continue;
  const [source, copy] = [
    fs.readFileSync(path.join("../web", name), "utf8"),
    path.join("generated/web", name),
  ];
  fs.mkdirSync(path.dirname(copy), { recursive: true });
  fs.writeFileSync(copy, convert(ts.createSourceFile(name, source, ts.ScriptTarget.Latest, true)));
}
