/** Loaded by the first view that has a graph. */

export { default as Plot } from "uplot";
