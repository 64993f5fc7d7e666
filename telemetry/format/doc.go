// Package format compiles Envoy's substitution format strings into operators
// that read a [telemetry.Record].
//
//	"%REQ(:METHOD)% %RESPONSE_CODE% %START_TIME(%s.%3f)%\n"
//
// A format is compiled once, when its configuration arrives, and then appends
// to a byte slice without allocating. The same compiler is used for text and
// JSON access logs, header values (request_headers_to_add), set_filter_state
// and span tags.
//
// The syntax is that of the access log command operators in Envoy 1.40:
// %COMMAND(ARGUMENT):LENGTH%, with "%%" for a percent sign. An unknown command
// or an invalid argument never silently prints "-". It causes an error that
// names the operator, or a note if [Options.Partial] is set.
//
// In a text format, an absent value prints "-", or nothing if omit_empty_values
// is set. In a JSON format, a value that consists of a single operator keeps
// its type, so numbers stay numbers and an absent value is null. Any other
// value is a string. Keys are sorted at each level, as Envoy does regardless of
// sort_properties.
package format
