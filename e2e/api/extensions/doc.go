// Package extensions builds the example program of docs/guides/extensions.md in
// a separate module, as a reader of the guide would, and tests it in the demo.
package extensions
