// Package extensions builds the program of docs/guides/extensions.md as its readers would, in a module of its own, and tries it in the demo.
package extensions
