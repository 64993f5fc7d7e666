package traffic

import (
	"regexp"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// nonGreedyAnyTextRegexp matches a value that may contain spaces, such as a
// date or a certificate subject. Formats often leave such values unquoted, so
// the line must be parsed by the syntax of its other fields.

const nonGreedyAnyTextRegexp = `.*?`

// multiWordLogOperatorRegexp matches the names of operators whose values may
// contain spaces.
var multiWordLogOperatorRegexp = lazyregexp.New(
	`TIME$|TIME_LOCAL$|_V_START$|_V_END$|SUBJECT|ISSUER|REASON|METADATA|FILTER_STATE|CEL$|^REQ$|^RESP$|HEADER$|TRAILER$|ENVIRONMENT|BODY|QUERY_PARAM`)

// fieldValueRegexp returns a regular expression that matches one field of an
// access log line. field is its meaning, and name is the Envoy command operator
// that writes it.
func fieldValueRegexp(field logField, name string) string {
	switch field {
	case fieldMethod:
		return `[A-Za-z][A-Za-z_-]*|-`
	case fieldPath:
		return `/\S*|\*|-`
	case fieldHost, fieldSNI:
		return `[][A-Za-z0-9._:-]*`
	case fieldIdentity:
		return `\S*/\S*|-|`
	case fieldStatus, fieldPort:
		return `\d+|-`
	case fieldProtocol:
		return `HTTP/[0-9.]+|-`
	case fieldDirectRemoteAddr, fieldRemoteAddr, fieldLocalAddr, fieldCluster, fieldResponseCodeDetails,
		fieldGRPCStatus, fieldUpstreamHost:
	case fieldUserAgent, fieldForwardedFor, fieldOther:
		if multiWordLogOperatorRegexp().MatchString(name) {
			return nonGreedyAnyTextRegexp
		}
	}
	return `\S*?`
}

func (f *TextLogFormat) compilePattern(forms []string) (*regexp.Regexp, error) {
	var b strings.Builder
	b.WriteString(`^(?:.*? )??`)
	for i, form := range forms {
		if i == f.untrustedField {
			// Match greedily, so that a client-controlled header cannot forge
			// the fields after it.
			form = `.*`
		}
		b.WriteString(regexp.QuoteMeta(f.separatorLiterals[i]) + "(" + form + ")")
	}
	return regexp.Compile(b.String() + regexp.QuoteMeta(f.separatorLiterals[len(forms)]) + "$")
}

func (f *TextLogFormat) parseByPattern(line string, e *LogEntry) bool {
	values := f.lineRegexp.FindStringSubmatch(line)
	if values == nil {
		return false
	}
	for i, value := range values[1:] {
		f.setField(e, i, value)
	}
	return e.finish()
}
