package redact

import (
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// This file recognizes credentials in configuration. It must keep ordinary values,
// because "istioctl proxy-status" reports each hidden one as a difference from istiod.

// DumpPlaceholder stands for a secret in a config dump, as it does in Envoy's.
const DumpPlaceholder = "[redacted]"

var (
	userInfoPattern = lazyregexp.New(`://[^/?#"]*@`)
	queryPattern    = lazyregexp.New(`\?(?:[^"\\]|\\.)*`)
	// passwordPattern matches USER:PASSWORD@HOST, but not IMAGE:TAG@sha256:DIGEST.
	passwordPattern = lazyregexp.New(`:[^\s@]+@(?:[^s]|s[^h]|sh[^a]|sha[^25])`)
	schemePattern   = lazyregexp.New(`(?i)^(?:basic|bearer)(?: (\S*))?$`)
	// operatorPattern matches the parts of a format string or a substitution that
	// copy a value from the request, such as %REQ(:path)% and \1.
	operatorPattern = lazyregexp.New(`%[A-Z][A-Z0-9_]{2,}(?:\(.*?\))?(?::\d+)?%|\\\d`)
	// syntaxPattern matches the parts of a regular expression that are not literal.
	syntaxPattern = lazyregexp.New(`\\[a-zA-Z]|\[[^\]]*\]|\{[\d,]*\}|\(\?[a-zA-Z]*:?|\.[*+?]|[$^*+?()|]`)
)

// copied replaces each match of operatorPattern.
const copied = "\x00"

// URL removes the user information and the query from a URL, or from the quoted
// URLs in a message. Both often hold credentials.
func URL(text string) string {
	return queryPattern().ReplaceAllString(userInfoPattern().ReplaceAllString(text, "://"), "")
}

// IsCredentialSetting is like [IsCredentialName], but also accepts the environment
// variables that hold headers, such as XDS_HEADER_NAME and OTEL_EXPORTER_OTLP_HEADERS.
func IsCredentialSetting(name string) bool {
	return IsCredentialName(name) || strings.Contains(name, "_HEADER")
}

// HoldsCredential reports whether the value of a setting or of a configured header
// is or contains a credential, judging by the name and by the value's form.
func HoldsCredential(name, value string) bool {
	value = operatorPattern().ReplaceAllLiteralString(value, copied)
	switch strings.ToLower(name) {
	case "set-cookie":
		cookie, _, _ := strings.Cut(value, ";") // the rest are attributes
		return !arePlainPairs(cookie, ";")
	case "cookie":
		return !arePlainPairs(value, ";")
	}
	if isNamedCredential(name, value) || MaskJWTs(value) != value {
		return true
	}
	if match := schemePattern().FindStringSubmatch(value); match != nil && hasOwnText(match[1]) {
		return true
	}
	return hasUserInfo(value) || passwordPattern().MatchString(value) || setsCredential(value)
}

// RegexHoldsCredential is like [HoldsCredential] for a regular expression that the
// value must match. Only its literal text can be a credential.
func RegexHoldsCredential(name, expr string) bool {
	literals := strings.ReplaceAll(syntaxPattern().ReplaceAllLiteralString(expr, " "), `\`, "")
	return HoldsCredential(name, strings.TrimSpace(literals))
}

// MayHoldCredential is like [HoldsCredential] for a place where a credential can have
// any name, such as a header for a collector. It returns false only for a value that
// is plainly something else: a label, an address, a tenant or a part of the request.
func MayHoldCredential(name, value string) bool {
	if HoldsCredential(name, value) || hasSecretWord(strings.ToLower(operatorPattern().ReplaceAllString(value, ""))) {
		return true
	}
	lowercase := strings.ToLower(name)
	if strings.Contains(lowercase, "tenant") || strings.HasSuffix(lowercase, "orgid") {
		return false
	}
	return !isPlain(operatorPattern().ReplaceAllLiteralString(value, copied))
}

// URLHoldsCredential reports whether the parts that [URL] removes may hold a credential.
func URLHoldsCredential(url string) bool {
	_, query, _ := strings.Cut(operatorPattern().ReplaceAllLiteralString(url, copied), "?")
	return hasUserInfo(url) || !arePlainPairs(query, "&")
}

// isNamedCredential reports whether name makes value a credential.
func isNamedCredential(name, value string) bool {
	if !IsCredentialSetting(name) || !hasOwnText(value) || value == "true" || value == "false" {
		return false
	}
	return !isAmbiguousName(name) || !isPlain(value)
}

// hasOwnText reports whether value has more than punctuation, an authentication scheme
// and parts of the request.
func hasOwnText(value string) bool {
	if match := schemePattern().FindStringSubmatch(value); match != nil {
		value = match[1]
	}
	return strings.Trim(value, copied+" :;,/-") != ""
}

// setsCredential reports whether text, such as a JSON object or a log format, gives a
// name a value that makes it a credential.
func setsCredential(text string) bool {
	matches := slices.Collect(assignments(text))
	for i, match := range matches {
		name := match.name
		rest := text[match.end:]
		if i+1 < len(matches) { // stopping at the next name keeps the cost linear
			rest = text[match.end:matches[i+1].start]
		}
		value := strings.Trim(rest, " \t\r\n\\\"'&,;?}")
		if strings.HasPrefix(value, copied) { // the text after a copied value is not a part of it
			value = before(value, " \\\"'&,;]")
		}
		// Without a value of its own, the name may be that of a nested object.
		hasNestedValue := i+1 < len(matches) && !strings.Contains(rest, copied) && !strings.ContainsAny(rest, "&;,")
		if isNamedCredential(name, value) || (value == "" && hasNestedValue && IsCredentialSetting(name)) {
			return true
		}
	}
	return false
}

// arePlainPairs reports whether a list of NAME=VALUE pairs, such as cookies, has only
// values that no credential looks like.
func arePlainPairs(list, separator string) bool {
	for pair := range strings.SplitSeq(list, separator) {
		name, value, found := strings.Cut(pair, "=")
		if !found {
			value = name
			name = ""
		}
		// A name that is not plain may be a value with base64 padding.
		isPadded := found && strings.Trim(value, "=") == "" && !IsCredentialName(name) && !isPlain(name)
		if isPadded || isNamedCredential(strings.TrimSpace(name), strings.TrimSpace(value)) || !isPlain(value) {
			return false
		}
	}
	return true
}

const (
	// word matches a word, a short number, an abbreviation or a version.
	word = `(?:[A-Za-z][a-z]{1,12}|[A-Z]{1,6}|[A-Za-z]{0,2}\d{1,4}|[a-z]|\x00)`
	// addressWord also matches a name with a number, such as oauth2.
	addressWord = `(?:` + word + `|[a-z]{1,13}\d{1,5}[a-z]?)`
	// maxLabelBytes excludes a passphrase.
	maxLabelBytes = 24
)

var (
	// addressPattern matches a URL, a path or a host name that consists of words.
	addressPattern = lazyregexp.New(`^(?:https?://|/|\x00|(?:` + addressWord + `[-.])*` + addressWord + `\.[a-z]+\b)` +
		`[-_.:/\x00]*(?:` + addressWord + `[-_.:/\x00]+)*` + addressWord + `?$`)
)

// isPlain reports whether text consists of labels and addresses, which a person wrote
// to be read. A generated credential has none of their forms.
func isPlain(text string) bool {
	if hasSecretWord(strings.ToLower(text)) {
		return false
	}
	return !slices.ContainsFunc(strings.Fields(text), func(field string) bool {
		address, query, _ := strings.Cut(field, "?")
		isAddress := addressPattern().MatchString(address) && !strings.Contains(query, "?") && arePlainPairs(query, "&")
		return !isLabel(field) && !isAddress
	})
}
