/**
 * JSON parser for record data. Unlike `JSON.parse`, it keeps all digits, the order of keys and
 * duplicate keys.
 */

/**
 * @typedef {object} JsonNode
 * @property {"object" | "array" | "string" | "number" | "boolean" | "null"} kind
 * @property {string} text The source text of the value.
 * @property {[string | number, JsonNode][]} [entries] Decoded key or index, and value. Only in
 *   objects and arrays.
 */

const DEPTH_MAX = 128;
const SPACE = /[ \t\r\n]*/y;
const LITERAL = /-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?|true|false|null/y;
const UNESCAPED = /[^"\\\x00-\x1f]*/y;
const ESCAPE = /\\(?:["\\/bfnrt]|u[0-9a-fA-F]{4})/y;
/** @type {Lookup<string, string>} */
const ESCAPED = { b: "\b", f: "\f", n: "\n", r: "\r", t: "\t" };
/** @type {Lookup<string, JsonNode["kind"]>} */
const KINDS = { t: "boolean", f: "boolean", n: "null" };

/** Decodes the source text of a string, including its quotes. */
export const unquote = (/** @type {string} */ text) =>
  text
    .slice(1, -1)
    .replace(/\\(?:u(.{4})|(.))/g, (_, hex, char) =>
      hex ? String.fromCharCode(parseInt(hex, 16)) : (ESCAPED[char] ?? char),
    );

/**
 * Replaces escape sequences such as `\u00fc` by their characters. Invisible characters stay
 * escaped.
 */
export const withCharacters = (/** @type {string} */ json) =>
  json.replace(/\\\\|\\ud[89ab][\da-f]{2}\\ud[c-f][\da-f]{2}|\\u[\da-f]{4}/gi, (escape) => {
    const character = unquote(`"${escape}"`);
    return /["\\\p{C}\p{Z}]/u.test(character) ? escape : character;
  });

/** Replaces control characters, except white space, by their symbols such as ␛. */
export const withSymbols = (/** @type {string} */ text) =>
  text.replace(/[\0-\x08\x0b\x0c\x0e-\x1f]/g, (control) =>
    String.fromCharCode(0x2400 + control.charCodeAt(0)),
  );

/**
 * Returns null if `source` is not JSON, or is nested more than 128 levels deep.
 * @param {string} source
 * @returns {JsonNode | null}
 */
export function parseJson(source) {
  let position = 0;

  /** Advances past `pattern`, and returns whether it matches at the position. */
  function skip(/** @type {RegExp} */ pattern) {
    pattern.lastIndex = position;
    if (!pattern.test(source)) return false;
    position = pattern.lastIndex;
    return true;
  }

  /** Advances past white space, and past `char` if that follows. */
  function accept(/** @type {string} */ char) {
    skip(SPACE);
    if (source[position] !== char) return false;
    position++;
    return true;
  }

  /** @returns {JsonNode | null} */
  function value(/** @type {number} */ depth) {
    skip(SPACE);
    const start = position;
    /** @type {(kind: JsonNode["kind"], entries?: JsonNode["entries"]) => JsonNode} */
    const node = (kind, entries) => ({ kind, text: source.slice(start, position), entries });

    if (accept('"')) {
      // One pattern for the whole string would overflow the stack of the regular expression engine
      // on large values.
      while (skip(UNESCAPED) && skip(ESCAPE));
      return source[position++] === '"' ? node("string") : null;
    }

    if (skip(LITERAL)) return node(KINDS[source[start]] ?? "number");

    const isObject = accept("{");
    if (depth >= DEPTH_MAX || !(isObject || accept("["))) return null;
    /** @type {[JsonNode["kind"], string]} */
    const [kind, close] = isObject ? ["object", "}"] : ["array", "]"];
    /** @type {[string | number, JsonNode][]} */
    const entries = [];

    while (!accept(close)) {
      if (entries.length && !accept(",")) return null;

      // A key must be a string. Passing the maximum depth makes `value` reject an object or an
      // array at once, instead of parsing it.
      const key = isObject ? value(DEPTH_MAX) : null;
      if (isObject && !(key?.kind === "string" && accept(":"))) return null;

      const child = value(depth + 1);
      if (!child) return null;
      entries.push([key ? unquote(key.text) : entries.length, child]);
    }
    return node(kind, entries);
  }

  const root = value(0);
  skip(SPACE);
  return position === source.length ? root : null;
}

/**
 * Returns the expression that selects a field: `value.items[0]["unit price"]`.
 * @param {string} root
 * @param {(string | number)[]} path
 */
export function fieldExpression(root, path) {
  const isIdentifier = (/** @type {string} */ key) =>
    /^[A-Za-z_]\w*$/.test(key) && !/^(in|true|false|null)$/.test(key);
  const accessors = path.map((key) =>
    isIdentifier(String(key)) ? `.${key}` : `[${JSON.stringify(key)}]`,
  );
  return root + accessors.join("");
}
