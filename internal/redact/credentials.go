package redact

import (
	"regexp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/internal/lazyregexp"
)

// This file recognizes credentials, for outputs that keep all other values:
// access logs, spans and descriptions of the configuration.

// IsCredentialName reports whether a parameter, header or setting with this name
// usually holds a credential.
func IsCredentialName(name string) bool {
	name = strings.TrimRight(name, "[]_0123456789") // as in user[api_key], key[] and key_2
	lastWord := name[lastWordIndex(name):]
	name = strings.ToLower(name)
	for _, word := range [...]string{
		"token", "secret", "passw", "passphrase", "signature", "credential", "authorization", "session", "cookie",
		"assertion",
	} {
		if strings.Contains(name, word) {
			return true
		}
	}
	switch strings.ToLower(lastWord) {
	case "auth", "bearer", "hmac", "jwt", "otp", "pass", "pw", "pwd", "sid", "sig", "ticket", "verifier":
		return true
	}
	if kind, ok := strings.CutSuffix(name, "code"); ok {
		// Most codes, such as a country's, are public.
		switch strings.TrimRight(kind, "-_.") {
		case "", "access", "auth", "device", "oauth", "otp", "pass", "reset", "verification":
			return true
		}
	}
	return strings.HasSuffix(name, "key") || name == "phpsessid" || name == "samlresponse"
}

// lastWordIndex returns the start of the last word of a name such as user_pwd,
// user[pwd] or userPwd.
func lastWordIndex(name string) int {
	for i := len(name) - 1; i > 0; i-- {
		previous := name[i-1]
		followsSeparator := previous == '-' || previous == '_' || previous == '.' || previous == '['
		followsLowercase := 'a' <= previous && previous <= 'z'
		isUppercase := 'A' <= name[i] && name[i] <= 'Z'
		if followsSeparator || (isUppercase && followsLowercase) {
			return i
		}
	}
	return 0
}

// MaskCredentials returns a path or URL with a [Placeholder] for each JWT, and for
// the value of each parameter that is named like a credential or is in tokenParams.
// It does not allocate if there is none and the parameters are in plain lowercase.
func MaskCredentials(target string, tokenParams ...string) string {
	return maskJWTs(maskParameters(target, tokenParams, true))
}

// maskParameters masks the values of the parameters that hold credentials. If
// decodeValues is true, these include a value that is itself a URL or a JSON
// object with one.
func maskParameters(target string, tokenParams []string, decodeValues bool) string {
	var masked strings.Builder
	copied := 0
	queryStart := strings.IndexByte(target, '?')
	for at := 0; ; {
		name, rest, found := strings.Cut(target[at:], "=")
		if !found {
			break
		}
		at += len(name) + len("=")
		name = pathnorm.Decode(lastName(name))
		terminators := "&"
		if queryStart < 0 || at <= queryStart {
			terminators = "&/;?"
		}
		// Decoding may have revealed the separators of a nested URL.
		isCredential := IsCredentialName(lastName(name)) || slices.Contains(tokenParams, name)
		if !isCredential && decodeValues {
			// Stopping at the next "=" keeps the cost linear.
			decoded := pathnorm.Decode(before(rest, "&="))
			hasUserInfo := strings.Contains(decoded, "@") && userInfoPattern().MatchString(decoded)
			hasJSONMember := strings.Contains(decoded, `":`) && namesCredential(decoded)
			isCredential = hasUserInfo || hasJSONMember || maskParameters(decoded, tokenParams, false) != decoded
		}
		if !isCredential {
			continue
		}
		if value := before(rest, terminators); value != "" {
			masked.WriteString(target[copied:at])
			masked.WriteString(Placeholder)
			at += len(value)
			copied = at
		}
	}
	return masked.String() + target[copied:]
}

// lastName returns the name of the parameter with which a part of a URL ends.
func lastName(s string) string { return s[strings.LastIndexAny(s, "/?&;#")+1:] }

// before returns the part of s before the first of the given bytes, or all of s.
func before(s, terminators string) string {
	if end := strings.IndexAny(s, terminators); end >= 0 {
		return s[:end]
	}
	return s
}

// jwtPrefix starts every JWT. It is the base64 encoding of `{"` and a letter.
const jwtPrefix = "eyJ"

// jwtPattern requires a JWT's dots, because a page cursor is often JSON in base64.
var jwtPattern = lazyregexp.New(jwtPrefix + `[\w-]{8,}(?:=|%3[Dd])*(?:(?:\.|%2[Ee])[\w-]*(?:=|%3[Dd])*){2,}`)

func maskJWTs(text string) string {
	if !strings.Contains(text, jwtPrefix) {
		return text
	}
	return jwtPattern().ReplaceAllLiteralString(text, Placeholder)
}

var (
	userInfoPattern = lazyregexp.New(`://[^/?#"]*@`)
	queryPattern    = lazyregexp.New(`\?(?:[^"\\]|\\.)*`)
	// passwordPattern matches USER:PASSWORD@HOST, but not IMAGE:TAG@sha256:DIGEST.
	passwordPattern = lazyregexp.New(`:[^\s@]+@(?:[^s]|s[^h]|sh[^a]|sha[^25])`)
	schemePattern   = lazyregexp.New(`(?i)^(?:basic|bearer) \S+$`)
	// namePattern matches the names in JSON, YAML and lists of NAME=VALUE.
	namePattern = lazyregexp.New(`([\w.-]+)(?:\\?["']\s*:|:\s|=)`)
	// operatorPattern matches a format string that only copies a request's value.
	operatorPattern = lazyregexp.New(`^(?:\w+ )?%[A-Z_]+(?:\([^)]*\))?(?::\d+)?%$`)
)

// URL removes the user information and the query from a URL, or from the quoted
// URLs in a message. Both often hold credentials.
func URL(text string) string {
	return queryPattern().ReplaceAllString(userInfoPattern().ReplaceAllString(text, "://"), "")
}

// HoldsCredential reports whether the value of a setting or of a configured header
// is or contains a credential, judging by the name and by the value's form.
func HoldsCredential(name, value string) bool {
	if value == "" || value == "true" || value == "false" || operatorPattern().MatchString(value) {
		return false
	}
	if IsCredentialSetting(name) || maskJWTs(value) != value {
		return true
	}
	for _, pattern := range [...]func() *regexp.Regexp{userInfoPattern, passwordPattern, schemePattern} {
		if pattern().MatchString(value) {
			return true
		}
	}
	return namesCredential(value)
}

// namesCredential reports whether text, such as a JSON object, sets a credential by name.
func namesCredential(text string) bool {
	return slices.ContainsFunc(namePattern().FindAllStringSubmatch(text, -1), func(match []string) bool {
		return IsCredentialSetting(match[1])
	})
}

// IsCredentialSetting is like [IsCredentialName], but also accepts the environment
// variables that hold headers, such as XDS_HEADER_NAME and OTEL_EXPORTER_OTLP_HEADERS.
func IsCredentialSetting(name string) bool {
	return IsCredentialName(name) || strings.Contains(name, "_HEADER")
}
