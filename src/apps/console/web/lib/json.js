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

// The tokens of JSON. The flag `y` makes a pattern match only at the position of the parser.
const SPACE = /[ \t\r\n]*/y;
const LITERAL = /-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?|true|false|null/y;
const PLAIN_CHARACTERS = /[^"\\\x00-\x1f]*/y;
const ESCAPE_SEQUENCE = /\\(?:["\\/bfnrt]|u[0-9a-fA-F]{4})/y;

/** @type {Lookup<string, string>} */
const CONTROL_BY_ESCAPE_LETTER = { b: "\b", f: "\f", n: "\n", r: "\r", t: "\t" };
/** @type {Lookup<string, JsonNode["kind"]>} */
const KIND_BY_FIRST_LETTER = { t: "boolean", f: "boolean", n: "null" };

/** Decodes the source text of a string, including its quotes. */
export function unquote(/** @type {string} */ text) {
  const content = text.slice(1, -1);

  // A backslash precedes either `u` with four hexadecimal digits, or a single character.
  return content.replace(/\\(?:u(.{4})|(.))/g, (_, hexDigits, character) => {
    if (hexDigits) return String.fromCharCode(parseInt(hexDigits, 16));
    return CONTROL_BY_ESCAPE_LETTER[character] ?? character;
  });
}

/**
 * Matches an escaped backslash, a surrogate pair, or a single `\uXXXX`. The first alternative keeps
 * the second backslash in `\\u00fc` from being read as the start of a sequence.
 */
const UNICODE_ESCAPE = /\\\\|\\ud[89ab][\da-f]{2}\\ud[c-f][\da-f]{2}|\\u[\da-f]{4}/gi;
/** Quotes, backslashes, and the invisible Unicode categories "other" (C) and "separator" (Z). */
const MUST_STAY_ESCAPED = /["\\\p{C}\p{Z}]/u;

/**
 * Replaces escape sequences such as `\u00fc` by their characters. Invisible characters stay
 * escaped.
 */
export const withCharacters = (/** @type {string} */ json) =>
  json.replace(UNICODE_ESCAPE, (escape) => {
    const character = unquote(`"${escape}"`);
    return MUST_STAY_ESCAPED.test(character) ? escape : character;
  });

/** The start of the Unicode block that has a symbol for each control character, in their order. */
const FIRST_CONTROL_SYMBOL = 0x2400;

/** Replaces control characters, except white space, by their symbols such as ␛. */
export const withSymbols = (/** @type {string} */ text) =>
  text.replace(/[\0-\x08\x0b\x0c\x0e-\x1f]/g, (control) =>
    String.fromCharCode(FIRST_CONTROL_SYMBOL + control.charCodeAt(0)),
  );

/** A recursive descent parser. Each `read` method returns null if the source is invalid. */
class Parser {
  position = 0;

  constructor(/** @type {string} */ source) {
    this.source = source;
  }

  /** Advances past `pattern`, and returns whether it matches at the position. */
  skip(/** @type {RegExp} */ pattern) {
    pattern.lastIndex = this.position;
    if (!pattern.test(this.source)) return false;

    this.position = pattern.lastIndex;
    return true;
  }

  /** Advances past white space, and past `char` if that follows. Returns whether it does. */
  accept(/** @type {string} */ char) {
    this.skip(SPACE);
    if (this.source[this.position] !== char) return false;

    this.position++;
    return true;
  }

  /**
   * Returns the node for the source from `start` to the position.
   * @param {number} start
   * @param {JsonNode["kind"]} kind
   * @param {JsonNode["entries"]} [entries]
   * @returns {JsonNode}
   */
  nodeFrom(start, kind, entries) {
    return { kind, text: this.source.slice(start, this.position), entries };
  }

  /** @returns {JsonNode | null} */
  readValue(/** @type {number} */ depth) {
    this.skip(SPACE);
    switch (this.source[this.position]) {
      case '"':
        return this.readString();
      case "{":
        return this.readContainer("object", depth);
      case "[":
        return this.readContainer("array", depth);
      default:
        return this.readLiteral();
    }
  }

  /** Reads a number, a boolean or null. */
  readLiteral() {
    const start = this.position;
    if (!this.skip(LITERAL)) return null;
    return this.nodeFrom(start, KIND_BY_FIRST_LETTER[this.source[start]] ?? "number");
  }

  readString() {
    if (!this.accept('"')) return null;
    const start = this.position - 1;

    // One pattern for the whole string would overflow the stack of the regular expression engine
    // on large values.
    do {
      this.skip(PLAIN_CHARACTERS);
    } while (this.skip(ESCAPE_SEQUENCE));

    if (this.source[this.position] !== '"') return null;
    this.position++;
    return this.nodeFrom(start, "string");
  }

  /** Reads the key of an object's entry and its colon, and returns the decoded key. */
  readKey() {
    const key = this.readString();
    if (!key || !this.accept(":")) return null;
    return unquote(key.text);
  }

  /**
   * Reads the object or array whose opening bracket is at the position.
   * @param {"object" | "array"} kind
   * @param {number} depth
   * @returns {JsonNode | null}
   */
  readContainer(kind, depth) {
    if (depth >= DEPTH_MAX) return null;

    const start = this.position;
    const closingBracket = kind === "object" ? "}" : "]";
    this.position++;

    /** @type {[string | number, JsonNode][]} */
    const entries = [];
    while (!this.accept(closingBracket)) {
      if (entries.length > 0 && !this.accept(",")) return null;

      const key = kind === "object" ? this.readKey() : entries.length;
      if (key === null) return null;

      const value = this.readValue(depth + 1);
      if (value === null) return null;
      entries.push([key, value]);
    }
    return this.nodeFrom(start, kind, entries);
  }
}

/**
 * Returns null if `source` is not JSON, or is nested more than 128 levels deep.
 * @param {string} source
 * @returns {JsonNode | null}
 */
export function parseJson(source) {
  const parser = new Parser(source);
  const root = parser.readValue(0);

  parser.skip(SPACE);
  return parser.position === source.length ? root : null;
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
