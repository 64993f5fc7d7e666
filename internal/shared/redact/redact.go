// Package redact holds the rule for what a log or an admin endpoint may say
// about a denial or a failure: it contains no header value, query value or path
// parameter, neither the request's nor the policy's. Any of them can be a
// credential, whatever its name. Other outputs keep their values, except for the
// credentials that this package can recognize.
//
// # Values that may be ordinary
//
// A JWT and the password in a URL are always hidden. So is a value with the name of a
// credential, except as described below.
//
//   - The word after "Bearer" is hidden if the two words are a whole value or path
//     segment, or if the word is a long mix of letters and digits. Searches such as
//     ?q=ring+bearer+pillow and ?q=bearer+bonds therefore stay.
//   - Some names, such as tenant_key or cookie, often have a harmless value. In a path
//     segment, that value is hidden only if it is a UUID or a long mix of letters and
//     digits. In configuration, it is hidden unless it is an address or a short label,
//     such as acme or canary=true.
//   - In a path segment, a value named key is hidden unless it is a label or a number of
//     at most 15 bytes, as in /key=team-a/.
//
// # Cost
//
// Any client can send 60 KiB in a path or a header, so a recognizer must judge each byte only
// once. It must not examine less instead, because that leaves a long credential visible. After
// you change one, let a generator search for expensive inputs, which it builds from the literals
// in this package:
//
//	go test ./internal/shared/redact -run '^$' -bench CostliestInput
package redact

import "strings"

// Placeholder stands for a value that was removed.
const Placeholder = "(redacted)"

// IsHarmlessHeader reports whether the named header is exempt from the rule,
// because its value never grants access. A client may still put a token there, so
// pass the value through [MaskValue].
func IsHarmlessHeader(name string) bool {
	switch strings.ToLower(name) {
	case ":method", ":scheme", ":authority", "host", "x-forwarded-proto", "x-request-id",
		"content-type", "content-length", "content-encoding", "accept-encoding", "te", "upgrade":
		return true
	}
	return false
}

// Host returns authority without a user name and password, and with a
// [Placeholder] for a JWT.
func Host(authority string) string {
	return MaskValue(authority[strings.LastIndexByte(authority, '@')+1:])
}

// Path returns path without its query and fragment, and without the parameters
// of its segments, such as ";jsessionid=1". It leaves a [Placeholder] for a
// credential in a segment, such as a JWT.
func Path(path string) string {
	if start, _ := queryMark(path); start >= 0 {
		path = path[:start]
	}
	return replaceParameters(path, "")
}

// MaskPath is like [Path], but leaves a [Placeholder] for each part that it
// removes. Use it where that part may be the reason for a mismatch.
func MaskPath(path string) string {
	if start, end := queryMark(path); start >= 0 {
		return replaceParameters(path[:start], ";"+Placeholder) + path[start:end] + Placeholder
	}
	return replaceParameters(path, ";"+Placeholder)
}

// MaskPathRegex is like [MaskPath] for a regular expression. There a question
// mark is usually an operator, so only one that an equals sign follows counts.
func MaskPathRegex(expr string) string {
	if strings.Contains(expr, "=") {
		return MaskPath(expr)
	}
	return replaceParameters(expr, ";"+Placeholder)
}

// queryMark returns the position of the "?" or "#" that ends path, which may be encoded.
// Both results are -1 if there is none.
func queryMark(path string) (start, end int) {
	if start, end = encodedQueryMark(before(path, "?#")); start >= 0 {
		return start, end
	}
	if start = strings.IndexAny(path, "?#"); start >= 0 {
		return start, start + 1
	}
	return -1, -1
}

func replaceParameters(path, replacement string) string {
	if parametersIndex(path) < 0 {
		return MaskCredentials(path)
	}
	segments := strings.Split(path, "/")
	for i, s := range segments {
		if start := parametersIndex(s); start >= 0 {
			segments[i] = s[:start] + replacement
		}
	}
	return MaskCredentials(strings.Join(segments, "/"))
}

// parametersIndex returns the index of the first semicolon in s, or -1. Clients
// that encode a URL twice send the semicolon as %3B.
func parametersIndex(s string) int {
	for i := range len(s) {
		if s[i] == ';' || (s[i] == '%' && encodedAt(s, i, 0, "3b") >= 0) {
			return i
		}
	}
	return -1
}
