package redact

import (
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/internal/lazyregexp"
)

// This file recognizes the credentials in a request, for outputs that keep all other
// values: access logs, spans and metric labels.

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

var (
	// ambiguousNamePattern matches the names of credentials that also name ordinary
	// values, unless they match keyOfClientPattern or secretWordPattern.
	ambiguousNamePattern = lazyregexp.New(`(?i)\w\w[-_.]?key$|^code$|cookie|session[-_.][a-z]{3}`)
	keyOfClientPattern   = lazyregexp.New(`(?i:api|access|app|auth|admin|client|crypt|hmac|licen[cs]e|master|private|` +
		`shared|sign|subscription|session.?key)|_HEADER`)
)

// isAmbiguousName reports whether a name that [IsCredentialName] accepts often holds an
// ordinary value instead, as region_key does. The value or its place must then decide.
func isAmbiguousName(name string) bool {
	return ambiguousNamePattern().MatchString(name) &&
		!keyOfClientPattern().MatchString(name) && !secretWordPattern().MatchString(name)
}

// MaskCredentials returns a path or URL with a [Placeholder] for each JWT, and for
// the value of each parameter that is named like a credential or is in tokenParams.
// It keeps a path segment such as region_key=eu, because policies test it, and no
// placeholder in the path hides a separator; see [ReplaceText].
//
// It does not allocate if there is no credential and the parameters are in plain lowercase.
func MaskCredentials(target string, tokenParams ...string) string {
	return MaskJWTs(maskEncodedQuery(maskParameters(target, tokenParams, true), tokenParams))
}

// maskParameters masks the values of the parameters that hold credentials. If
// decodeValues is true, these include a value that is itself a URL or a JSON
// object with one.
func maskParameters(target string, tokenParams []string, decodeValues bool) string {
	var masked strings.Builder
	copied := 0
	queryStart := strings.IndexByte(target, '?')
	for at := 0; ; {
		text, rest, found := strings.Cut(target[at:], "=")
		if !found {
			break
		}
		at += len(text) + len("=")
		isInPath := queryStart < 0 || at <= queryStart
		terminators, terminatorsOrName := "&", "&="
		if isInPath {
			terminators = "&/;?"
			terminatorsOrName = "&/;?="
		}
		isCredential := endsWithCredentialName(text, isInPath, tokenParams)
		if !isCredential && decodeValues {
			// Stopping at the next "=" keeps the cost linear.
			isCredential = nestsCredential(before(rest, terminatorsOrName), tokenParams)
		}
		if !isCredential {
			continue
		}
		value := before(rest, terminators)
		if value == "" {
			continue
		}
		masked.WriteString(target[copied:at])
		if isInPath {
			masked.WriteString(ReplaceText(value, Placeholder))
		} else {
			masked.WriteString(Placeholder)
		}
		at += len(value)
		copied = at
	}
	return masked.String() + target[copied:]
}

// endsWithCredentialName reports whether text, the part of a URL before an equals sign,
// ends with the name of a credential.
func endsWithCredentialName(text string, isInPath bool, tokenParams []string) bool {
	const separators = "/?&;#"
	// Decoding may reveal the separators of a nested URL.
	text = pathnorm.Decode(text[max(strings.LastIndexAny(text, separators), 0):])
	separator := strings.LastIndexAny(text, separators)
	name := text[separator+1:]
	isInSegment := isInPath && separator >= 0 && text[separator] == '/'
	isNextKeyOfSegment := isInPath && separator < 0 && strings.Contains(name, ",")
	if !isInSegment && !isNextKeyOfSegment {
		return IsCredentialName(name) || slices.Contains(tokenParams, name)
	}
	name = name[strings.LastIndexAny(name, "(,")+1:] // as in Orders(OrderKey=7,Line=1)
	return IsCredentialName(name) && !isAmbiguousName(name) && !strings.EqualFold(name, "key")
}

// maxDecodings limits the cost of a value that is encoded again and again. Each redirect
// inside a redirect adds one encoding.
const maxDecodings = 6

// nestsCredential reports whether value is a URL or a JSON object with a credential, at
// any depth of encoding.
func nestsCredential(value string, tokenParams []string) bool {
	for decodings := 0; ; decodings++ {
		decoded := pathnorm.Decode(value)
		if decoded == value {
			break
		}
		if decodings == maxDecodings {
			return true
		}
		value = decoded
	}
	hasUserInfo := strings.Contains(value, "@") && userInfoPattern().MatchString(value)
	hasJSONMember := strings.Contains(value, `":`) && namesCredential(value)
	return hasUserInfo || hasJSONMember || maskParameters(value, tokenParams, false) != value
}

// maskEncodedQuery masks the end of target's path if that is an encoded query with a
// credential, as in /a%3Ftoken%3Dx.
func maskEncodedQuery(target string, tokenParams []string) string {
	if !strings.Contains(target, "%") {
		return target
	}
	path := before(target, "?")
	start, end := encodedQueryMark(path)
	if start < 0 || !nestsCredential(path[start:], tokenParams) {
		return target
	}
	return path[:end] + ReplaceText(path[end:], Placeholder) + target[len(path):]
}

// separatorPattern matches what some backend takes for the end of a path's segment,
// even if it is encoded; see [pathnorm.Readings].
var separatorPattern = lazyregexp.New(`[/;\\]|%(?:25)?(?i:2f|3b|5c|3f|23)`)

// HasSeparator reports whether a backend may split part, a part of a path.
func HasSeparator(part string) bool {
	return strings.ContainsAny(part, `/;\%`) && separatorPattern().MatchString(part)
}

// ReplaceText returns part, a part of a path, with replacement for each text between its
// separators. Dot segments stay. A backend finds the same segments in the result, so the
// policy tools can still tell which rules may match it.
func ReplaceText(part, replacement string) string {
	var b strings.Builder
	writeText := func(text string) {
		if decoded := pathnorm.Decode(text); decoded == "" || decoded == "." || decoded == ".." {
			b.WriteString(text)
		} else {
			b.WriteString(replacement)
		}
	}
	at := 0
	for _, separator := range separatorPattern().FindAllStringIndex(part, -1) {
		writeText(part[at:separator[0]])
		b.WriteString(part[separator[0]:separator[1]])
		at = separator[1]
	}
	writeText(part[at:])
	return b.String()
}

// before returns the part of s before the first of the given bytes, or all of s.
func before(s, terminators string) string {
	if end := strings.IndexAny(s, terminators); end >= 0 {
		return s[:end]
	}
	return s
}

// JWTPrefix starts every JWT. It is the base64 encoding of `{"` and a letter.
const JWTPrefix = "eyJ"

// jwtPattern requires a JWT's dots, because a page cursor is often JSON in base64.
var jwtPattern = lazyregexp.New(JWTPrefix + `[\w-]{8,}(?:=|%3[Dd])*(?:(?:\.|%2[Ee])[\w-]*(?:=|%3[Dd])*){2,}`)

// MaskJWTs returns text with a [Placeholder] for each JWT. Use it for a value that is
// otherwise kept, such as a request ID.
func MaskJWTs(text string) string {
	if !strings.Contains(text, JWTPrefix) {
		return text
	}
	return jwtPattern().ReplaceAllLiteralString(text, Placeholder)
}

var userInfoPattern = lazyregexp.New(`://[^/?#"]*@`)

// namesCredential reports whether text, such as a JSON object, sets a credential by name.
func namesCredential(text string) bool {
	return slices.ContainsFunc(namePattern().FindAllStringSubmatch(text, -1), func(match []string) bool {
		return IsCredentialSetting(match[1])
	})
}
