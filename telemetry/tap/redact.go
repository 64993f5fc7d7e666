package tap

import (
	"regexp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
)

const redacted = "(redacted)"

// redactPath returns path without its query and fragment, and without the
// parameters of its segments, such as ";jsessionid=1".
func redactPath(path string) string {
	if i := strings.IndexAny(path, "?#"); i >= 0 {
		path = path[:i]
	}
	path = path[:min(len(path), maxSummaryFieldBytes)]
	if !strings.Contains(path, ";") {
		return path
	}
	segments := strings.Split(path, "/")
	for i, s := range segments {
		segments[i], _, _ = strings.Cut(s, ";")
	}
	return strings.Join(segments, "/")
}

// quotedValue matches a value in the explanation of a denial. A long value ends
// without its closing quote.
const quotedValue = `"(?:[^"\\]|\\.)*?(?:"|…|\\?$)`

var (
	headerValuePattern = regexp.MustCompile(
		`((?:header|metadata of) [^",;]*? is )` + quotedValue + `(?: and ` + quotedValue + `)*`)
	pathParameterPattern = regexp.MustCompile(`(path is "[^";]*);(?:[^"\\]|\\.)*?("|…|\\?$)`)
)

// redactHeaderValues removes the request's header values and path parameters
// from the explanation of a denial. A policy can test any header for a
// credential, so the header's name does not show whether its value is secret.
func redactHeaderValues(reason string) string {
	if strings.Contains(reason, "header ") || strings.Contains(reason, "metadata of ") {
		reason = headerValuePattern.ReplaceAllString(reason, "${1}"+redacted)
	}
	if strings.Contains(reason, ";") && strings.Contains(reason, `path is "`) {
		reason = pathParameterPattern.ReplaceAllString(reason, "${1};"+redacted+"${2}")
	}
	return reason
}

// credentialWords are the parts of a header name that suggest a credential.
var credentialWords = []string{
	"auth", "cookie", "token", "secret", "passw", "credential", "key", "session", "signature", "jwt",
}

// redactFailure returns f, or a copy without the credentials of r if an
// application or a filter has repeated them in its error message. f may be nil.
func redactFailure(f *failures.Failure, r *telemetry.Record) *failures.Failure {
	if f == nil || f.Said == "" && f.RewrittenPath == "" {
		return f
	}
	_, query, _ := strings.Cut(r.OriginalPath(), "?")
	said := redactWords(f.Said, query)
	if headers, ok := r.RequestHeaders.(telemetry.HeaderLines); ok {
		for name, value := range headers.Lines {
			isCredential := slices.ContainsFunc(credentialWords, func(w string) bool {
				return strings.Contains(name, w)
			})
			if isCredential && name != ":authority" {
				said = redactWords(said, value)
			}
		}
	}
	clean := *f
	clean.Said = said
	clean.RewrittenPath = redactPath(f.RewrittenPath)
	return &clean
}

// redactWords replaces the words of secrets in text. It searches for the start
// of each word, because text may be truncated.
func redactWords(text, secrets string) string {
	// Shorter words are poor credentials, and would match ordinary text.
	const minLength, prefixLength = 6, 16
	for word := range strings.FieldsFuncSeq(secrets, func(c rune) bool { return strings.ContainsRune(` ;&,="`, c) }) {
		// A word that is part of the replacement would be found again.
		if len(word) < minLength || strings.Contains(redacted, word) {
			continue
		}
		parts := strings.Split(text, word[:min(len(word), prefixLength)])
		for i := 1; i < len(parts) && len(word) > prefixLength; i++ {
			end := strings.IndexAny(parts[i]+" ", ` ;&,="`)
			parts[i] = parts[i][end:]
		}
		text = strings.Join(parts, redacted)
	}
	return text[:min(len(text), maxSummaryFieldBytes)]
}
