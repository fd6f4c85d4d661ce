/**
 * Copies the modules of `web/` to `generated/web/`, with JSX in place of the markup in each `html`
 * template.
 *
 * TypeScript treats a template as text. In JSX, it checks the props of components and infers the
 * parameters of callbacks. The copies are only checked and never run. They keep the line numbers of
 * the originals.
 *
 * A template is converted in three steps:
 *
 * 1. Each embedded expression is replaced by a placeholder, so that only markup remains.
 * 2. The markup is rewritten as JSX.
 * 3. Each placeholder is replaced by its expression, whose own templates are converted too.
 *
 * For example, html`<${Badge} tone=${tone}>Idle<//>` becomes
 * html`${<><Badge tone={tone}>Idle</Badge></>}`.
 */

import fs from "node:fs";
import path from "node:path";
import ts from "typescript";

const SOURCE_DIRECTORY = "../web";
const TARGET_DIRECTORY = "generated/web";

/** The index of an expression between two NUL characters, which markup never contains. */
const PLACEHOLDER = /\0(\d+)\0/g;
/** A tag, or the text up to the next tag. Captures the closing slash, name and attributes. */
const TAG_OR_TEXT = /<(\/?)([^\s/>]*)((?:"[^"]*"|[^">])*)>|[^<]+/g;
/** A quoted text, whose content is captured, or a placeholder with an optional spread operator. */
const ATTRIBUTE_VALUE = /"([^"]*)"|(?:\.\.\.)?\0\d+\0/g;
/** Characters that HTML permits in text, but JSX does not. */
const INVALID_IN_JSX_TEXT = /[{}>]/g;

function main() {
  fs.rmSync(TARGET_DIRECTORY, { recursive: true, force: true });

  for (const name of fs.readdirSync(SOURCE_DIRECTORY, { recursive: true })) {
    if (!name.endsWith(".js") || name.startsWith("vendor")) continue;

    const source = fs.readFileSync(path.join(SOURCE_DIRECTORY, name), "utf8");
    const targetPath = path.join(TARGET_DIRECTORY, name);
    fs.mkdirSync(path.dirname(targetPath), { recursive: true });

    const setParentNodes = true;
    const syntaxTree = ts.createSourceFile(name, source, ts.ScriptTarget.Latest, setParentNodes);
    fs.writeFileSync(targetPath, convertNode(syntaxTree));
  }
}

/** Returns the source text of a node and the comments before it, with all templates converted. */
function convertNode(node) {
  if (ts.isTaggedTemplateExpression(node) && node.tag.getText() === "html") {
    return node.tag.getFullText() + convertTemplate(node.template);
  }

  // The text between the children, such as punctuation, is copied unchanged.
  const source = node.getSourceFile().text;
  let converted = "";
  let position = node.pos;
  node.forEachChild((child) => {
    converted += source.slice(position, child.pos) + convertNode(child);
    position = child.end;
  });
  return converted + source.slice(position, node.end);
}

/** Returns a template literal whose only content is the markup of `template` as a JSX fragment. */
function convertTemplate(template) {
  // TypeScript divides a template into a head of text, and spans. A span is an expression with the
  // literal text that follows it. A template without expressions has neither.
  const head = template.head ?? template;
  const spans = template.templateSpans ?? [];

  let markup = head.rawText;
  const expressions = [];
  for (const [index, span] of spans.entries()) {
    markup += `\0${index}\0${span.literal.rawText}`;
    expressions.push(convertExpression(span));
  }

  const jsx = markupToJsx(markup).replace(PLACEHOLDER, (_, index) => expressions[index]);
  return "`${<>" + jsx + "</>}`";
}

/**
 * Returns the converted expression of a span. The whole span is converted and its literal text is
 * cut off, because the line breaks after the expression must stay to preserve the line numbers.
 */
function convertExpression(span) {
  const literalLength = span.literal.getWidth();
  return convertNode(span).slice(0, -literalLength);
}

/** Rewrites markup as JSX. The placeholders stay in it. */
function markupToJsx(markup) {
  // A template may close an element with `<//>`, whereas JSX needs its name.
  const openTags = [];

  return markup.replace(TAG_OR_TEXT, (match, closingSlash, name, attributes) => {
    const isText = name === undefined;
    if (isText) return textToJsx(match);
    if (closingSlash) return `</${openTags.pop()}>`;

    const isSelfClosing = attributes.endsWith("/");
    if (!isSelfClosing) openTags.push(name);
    return `<${name}${attributes.replace(ATTRIBUTE_VALUE, attributeValueToJsx)}>`;
  });
}

/** Puts the expressions in braces. The text is not checked, so invalid characters are replaced. */
function textToJsx(text) {
  const validText = text.replace(INVALID_IN_JSX_TEXT, "_");
  return validText.replace(PLACEHOLDER, inBraces);
}

/** Converts a match of `ATTRIBUTE_VALUE`. */
function attributeValueToJsx(match, quotedText) {
  if (quotedText === undefined) return inBraces(match);

  // A quoted text may contain expressions, so it becomes a template literal.
  const content = quotedText.replace(PLACEHOLDER, (placeholder) => "$" + inBraces(placeholder));
  return inBraces("`" + content + "`");
}

function inBraces(code) {
  return "{" + code + "}";
}

main();
