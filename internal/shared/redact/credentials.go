package redact

import (
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
)

// This file recognizes the credentials in a request, for outputs that keep all other
// values: access logs, spans and metric labels.

// IsCredentialName reports whether a parameter, header or setting with this name
// usually holds a credential.
func IsCredentialName(name string) bool {
	// A client can send thousands of names this short. The shortest credential is "pw".
	if len(name) <= len("pw") {
		return strings.EqualFold(name, "pw")
	}
	name = strings.TrimRight(name, "[]_0123456789") // as in user[api_key], key[] and key_2
	lastWord := name[lastWordIndex(name):]
	name = strings.ToLower(name)
	if hasSecretWord(name) || containsAny(name, "session", "cookie") {
		return true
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

// isAmbiguousName reports whether a name that [IsCredentialName] accepts often holds an
// ordinary value instead, as region_key does. The value or its place must then decide.
func isAmbiguousName(name string) bool {
	lower := strings.ToLower(name)
	kindOfKey, isKey := strings.CutSuffix(lower, "key")
	isSpecificKey := isKey && len(strings.TrimRight(kindOfKey, "-.")) >= 2
	mayBeOrdinary := isSpecificKey || lower == "code" || strings.Contains(lower, "cookie") || isAboutSession(lower)
	isKeyOfClient := strings.Contains(name, "_HEADER") || containsAny(lower,
		"api", "access", "app", "auth", "admin", "client", "crypt", "hmac", "licence", "license", "master", "private",
		"shared", "sign", "subscription", "sessionkey", "session_key", "session-key", "session.key")
	return mayBeOrdinary && !isKeyOfClient && !hasSecretWord(lower)
}

// isAboutSession reports whether a lowercase name is that of a property of sessions, such
// as session_timeout, and not that of a session or its ID.
func isAboutSession(name string) bool {
	_, rest, found := strings.Cut(name, "session")
	if !found || len(rest) < len("_ttl") || !strings.ContainsAny(rest[:1], "-_.") {
		return false
	}
	return strings.Trim(rest[1:len("_ttl")], "abcdefghijklmnopqrstuvwxyz") == ""
}

// hasSecretWord reports whether a lowercase name or value calls itself a secret.
func hasSecretWord(text string) bool {
	return containsAny(text, "token", "secret", "passw", "passphrase", "signature", "credential", "authorization", "assertion")
}

func containsAny(text string, words ...string) bool {
	for _, word := range words {
		if len(word) <= len(text) && strings.Contains(text, word) {
			return true
		}
	}
	return false
}

// MaskCredentials returns a path or URL with a [Placeholder] for what [MaskValue] masks,
// and for the value of each parameter that is named like a credential or is in tokenParams.
// It keeps a path segment such as region_key=eu, because policies test it, and no
// placeholder in the path hides a separator; see [ReplaceText].
//
// It does not allocate if there is no credential and the parameters are in plain lowercase.
func MaskCredentials(target string, tokenParams ...string) string {
	return maskForms(maskEncodedQuery(maskParameters(target, tokenParams, true), tokenParams))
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
		hasValue := rest != "" && strings.IndexByte(terminators, rest[0]) < 0
		if !hasValue {
			continue
		}
		isCredential := isCredentialParameter(text, rest, isInPath, tokenParams)
		if !isCredential && decodeValues {
			// Stopping at the next "=" keeps the cost linear.
			isCredential = nestsCredential(before(rest, terminatorsOrName), tokenParams)
		}
		if !isCredential {
			continue
		}
		value := before(rest, terminators)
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

// isCredentialParameter reports whether an equals sign in a URL assigns a credential. text
// precedes that sign, and rest follows it.
func isCredentialParameter(text, rest string, isInPath bool, tokenParams []string) bool {
	// Decoding may reveal the separators of a nested URL.
	text = pathnorm.Decode(text[max(lastDelimiterIndex(text), 0):])
	separator := lastDelimiterIndex(text)
	name := text[separator+1:]
	isInSegment := isInPath && separator >= 0 && text[separator] == '/'
	isNextKeyOfSegment := isInPath && separator < 0 && strings.Contains(name, ",")
	if !isInSegment && !isNextKeyOfSegment {
		return IsCredentialName(name) || slices.Contains(tokenParams, name)
	}
	// A segment can have a list of keys, as in Orders(OrderKey=7,Line=1).
	name = name[max(strings.LastIndexByte(name, '('), strings.LastIndexByte(name, ','))+1:]
	if !IsCredentialName(name) {
		return false
	}
	if strings.EqualFold(name, "key") { // more often a credential than region_key is
		return !isOrdinaryKey(rest)
	}
	return !isAmbiguousName(name) || looksGenerated(pathnorm.Decode(before(rest, "&/;?=,")))
}

// lastDelimiterIndex returns the index of the last byte of text after which a parameter's
// name can start, or -1. For short text, it is much faster than [strings.LastIndexAny].
func lastDelimiterIndex(text string) int {
	for i := len(text) - 1; i >= 0; i-- {
		switch text[i] {
		case '/', '?', '&', ';', '#':
			return i
		}
	}
	return -1
}

const (
	// maxKeyListBytes limits the search for the end of a list of keys, which keeps the
	// cost of many keys in one segment linear.
	maxKeyListBytes = 128
	// maxOrdinaryKeyBytes admits a date or a Unix time in milliseconds, but not a license
	// key such as 1234-5678-9012-3456.
	maxOrdinaryKeyBytes = 15
)

// isOrdinaryKey reports whether rest, which follows "key=" in a path, starts with a value
// that is no credential.
func isOrdinaryKey(rest string) bool {
	value := pathnorm.Decode(before(rest[:min(len(rest), maxKeyListBytes)], "&/;?"))
	list, isList := strings.CutSuffix(value, ")") // as in Items(Key='north',Line=1)
	if !isList {
		return isLabelOrNumber(value)
	}
	first := strings.Trim(before(list, ","), `'"`)
	return isLabelOrNumber(first) && !looksGenerated(list)
}

// isLabelOrNumber reports whether value is short and has the form of a name such as
// "team-a", or of a row's number.
func isLabelOrNumber(value string) bool {
	if len(value) > maxOrdinaryKeyBytes {
		return false
	}
	return isNumber(value) || (isLabel(value) && !hasSecretWord(strings.ToLower(value)))
}

// These are the lengths of the shortest words that [looksGenerated] accepts.
const (
	// minGeneratedBytes excludes a time such as 20240105T120000Z.
	minGeneratedBytes = 17
	// minMixedCaseBytes excludes a name such as Europe2024.
	minMixedCaseBytes = 12
)

// looksGenerated reports whether value has a UUID or a long word that mixes letters and
// digits, as an API key does.
func looksGenerated(value string) bool {
	if len(value) < minMixedCaseBytes {
		return false
	}
	var classes characterClasses // of the word at value[start:]
	start := 0
	for i, r := range value {
		if class := classOf(r); class != 0 {
			if classes == 0 {
				start = i
			}
			classes |= class
			continue
		}
		if classes.areGenerated(i - start) {
			return true
		}
		classes = 0
	}
	return classes.areGenerated(len(value)-start) || hasUUID(value)
}

// characterClasses is a set of the kinds of character in a word.
type characterClasses uint8

const (
	digitClass characterClasses = 1 << iota
	letterClass
	lowerClass
	upperClass
)

// classOf returns the classes of r, or 0 if r separates words.
func classOf(r rune) characterClasses {
	if r < utf8.RuneSelf { // saves calls for nearly all text
		switch c := byte(r); {
		case isLower(c):
			return letterClass | lowerClass
		case isUpper(c):
			return letterClass | upperClass
		case isDigit(c):
			return digitClass
		}
		return 0
	}
	switch {
	case r == utf8.RuneError:
		return 0
	case unicode.IsDigit(r):
		return digitClass
	case !unicode.IsLetter(r):
		return 0
	case unicode.IsLower(r):
		return letterClass | lowerClass
	case unicode.IsUpper(r):
		return letterClass | upperClass
	}
	return letterClass
}

// areGenerated reports whether a word with the classes c and the given length looks generated.
func (c characterClasses) areGenerated(length int) bool {
	isMixed := c&letterClass != 0 && c&digitClass != 0
	hasBothCases := c&lowerClass != 0 && c&upperClass != 0
	isLong := length >= minGeneratedBytes || (hasBothCases && length >= minMixedCaseBytes)
	return isMixed && isLong
}

// maxDecodings limits the cost of a value that is encoded again and again. Each redirect
// inside a redirect adds one encoding.
const maxDecodings = 6

// nestsCredential reports whether value is a URL or a JSON object with a credential, at
// any depth of encoding.
func nestsCredential(value string, tokenParams []string) bool {
	if span(value, isBase64URL) == len(value) { // as most values are
		return false
	}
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
	hasJSONMember := strings.Contains(value, `":`) && namesCredential(value)
	return hasUserInfo(value) || hasJSONMember || maskParameters(value, tokenParams, false) != value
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

// HasSeparator reports whether a backend may split part, a part of a path.
func HasSeparator(part string) bool {
	for range pathSeparators(part) {
		return true
	}
	return false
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
	for start, end := range pathSeparators(part) {
		writeText(part[at:start])
		b.WriteString(part[start:end])
		at = end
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

// MaskJWTs returns text with a [Placeholder] for each JWT. Most callers need [MaskValue].
func MaskJWTs(text string) string {
	var masked strings.Builder
	for {
		start, end := findJWT(text)
		if start < 0 {
			return masked.String() + text
		}
		masked.WriteString(text[:start])
		masked.WriteString(Placeholder)
		text = text[end:]
	}
}

// namesCredential reports whether text, such as a JSON object, sets a credential by name.
func namesCredential(text string) bool {
	for a := range assignments(text) {
		if IsCredentialSetting(a.name) {
			return true
		}
	}
	return false
}
