// Package header stores the headers of an HTTP message for the data path.
//
// Header names are always lower-case, regardless of their case on the wire.
// Names are case-insensitive (RFC 9110, 5.1), and HTTP/2 sends them in lower
// case (RFC 9113, 8.2). A name that the proxy itself uses is resolved to a
// small integer, an [ID], when the message is parsed. A filter can then find
// the header by comparing one byte instead of a string.
//
// Headers keep their order, and repeated headers stay separate, except for those
// that [Fields.JoinRepeated] joins as Envoy does. Joining all repeated headers
// with a comma is what made CVE-2026-26308 possible, so a caller that needs a
// single value must choose how to combine them.
//
// Names and values are substrings of one string that the codec builds from the
// whole header block. Retaining a value keeps only that string alive, and its
// size is bounded by the header list limit. A [Fields] is reused for the next
// message on its connection, so callers may retain the strings but not the
// Fields.
//
// The types in this package are not safe for concurrent use. The headers of a
// message belong to one goroutine at a time.
package header
