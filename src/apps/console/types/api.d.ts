/**
 * The global namespace `Api`: each schema of `docs/console-api.json`, and the input and output of
 * each route.
 */

import type { paths } from "./generated/api.ts";

export type * from "./generated/api.ts";
export as namespace Api;

type Json<T> = { content: { "application/json": T } };
type Lines<T> = { content: { "application/x-ndjson": T } };

/** The operation of each path, which is relative to `api/v1/`. */
type Routes = {
  [P in keyof paths as P extends `/${infer Path}` ? Path : never]: NonNullable<
    paths[P]["get" | "post"]
  >;
};
export type Path = keyof Routes;
type PathsWith<T> = { [P in Path]: Routes[P] extends T ? P : never }[Path];

export type StreamPath = PathsWith<{ responses: { 200: Lines<unknown> } }>;
export type PostPath = Exclude<PathsWith<{ requestBody: object }>, StreamPath>;
export type GetPath = Exclude<Path, PostPath | StreamPath>;

/** Only the names of parameters are checked, because most values come from the URL of the page. */
export type Parameters<P extends Path> = AsQuery<NonNullable<Routes[P]["parameters"]["query"]>>;
type AsQuery<T> = [T] extends [never]
  ? Record<string, never>
  : { [Name in keyof T]: Query[string] };

export type Body<P extends Path> = Routes[P] extends { requestBody: Json<infer T> } ? T : never;
export type Output<P extends Path> = Routes[P] extends { responses: { 200: Json<infer T> } }
  ? T
  : never;
export type Line<P extends Path> = Routes[P] extends { responses: { 200: Lines<infer T> } }
  ? T
  : never;
export type Item<P extends Path> = Extract<Line<P>, { item: unknown }>["item"];

type Changes = {
  [P in Path as P extends `changes/${infer Name}/apply` ? Name : never]: Body<P> extends {
    change: infer T;
  }
    ? T
    : never;
};
export type ChangeName = keyof Changes;

/**
 * Requires the optional fields too. TypeScript allows unknown fields in results, so it would miss a
 * renamed one.
 */
export type Change<Name extends ChangeName> = Required<Changes[Name]>;
