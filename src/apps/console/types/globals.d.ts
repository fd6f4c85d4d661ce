/** Types that all modules of the front end use without an import. */

type Children = import("preact").ComponentChildren;
type Column<T> = import("./generated/web/ui/table.js").Column<T>;
type IconName = import("./generated/web/ui/icon.js").IconName;
type List = import("./generated/web/ui/table.js").List;
type Numeric = import("./generated/web/lib/format.js").Numeric;
type Problem = import("./generated/web/ui/problems.js").Problem;
type Query = import("./generated/web/lib/route.js").Query;
type Resource<T> = import("./generated/web/lib/hooks.js").Resource<T>;
type Tone = import("./generated/web/ui/value.js").Tone;

/** The values of a form, or the query parameters of the page. */
type Fields = Record<string, string>;
/** The reason why the user cannot use a button, if there is one. */
type Denial = string | null | false | undefined;
/** A table that has entries for only some keys. */
type Lookup<Key extends string, Value> = Partial<Record<Key, Value>>;

type FieldEvent = InputEvent & { currentTarget: HTMLInputElement };
type ClickEvent = MouseEvent & { currentTarget: HTMLButtonElement; target: Element };
type FormEvent = SubmitEvent & { currentTarget: HTMLFormElement };

/** Attributes of an HTML element. Only the event handlers are checked. */
type Attributes = {
  onChange?: (event: FieldEvent) => void;
  onClick?: (event: ClickEvent) => void;
  onFocus?: (event: FocusEvent & { currentTarget: HTMLInputElement }) => void;
  onInput?: (event: FieldEvent) => void;
  onKeyDown?: (event: KeyboardEvent) => void;
  onSubmit?: (event: FormEvent) => void;
  [name: string]: unknown;
};

declare namespace JSX {
  type Element = import("preact").VNode;
  type ElementType = string | ((props: never) => Children);
  type IntrinsicElements = Record<string, Attributes>;
  interface IntrinsicAttributes {
    key?: unknown;
  }
  interface ElementChildrenAttribute {
    children: unknown;
  }
}

// The libraries in `web/vendor/`.
type Plot = import("uplot");
type PlotOptions = import("uplot").Options;

interface Window {
  uPlot: typeof import("uplot");
}

declare module "*/preact.mjs" {
  export * from "preact";
}

declare module "*/hooks.mjs" {
  export * from "preact/hooks";
}

declare module "*/htm.module.js" {
  export default function htm(
    this: unknown,
    strings: TemplateStringsArray,
    ...values: unknown[]
  ): JSX.Element;
}
