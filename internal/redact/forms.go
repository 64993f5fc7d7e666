package redact

import (
	"bytes"
	"encoding/base64"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
)

// This file masks the credentials that are recognized by their form alone: a JWT, the
// token after an authentication scheme, and the user information of a URL.

// MaskValue returns text with a [Placeholder] for each JWT, each bearer or basic token and
// the user information of each URL. Use it for a value that is otherwise kept, such as a
// request ID. It does not allocate if text has none.
func MaskValue(text string) string {
	if !hasFormByte(text) {
		return MaskJWTs(text)
	}
	return MaskJWTs(maskSchemeTokens(maskUserInfo(text, "/?#\" "), "\"\\ \t"))
}

// maskForms is like [MaskValue] for a path with its query, whose separators it keeps.
func maskForms(target string) string {
	if !hasFormByte(target) {
		return MaskJWTs(target)
	}
	path := before(target, "?")
	query := target[len(path):]
	maskedPath := maskUserInfo(path, "/#")
	maskedQuery := maskUserInfo(query, "/?#&")
	if maskedPath != path || maskedQuery != query {
		target = maskedPath + maskedQuery
	}
	return MaskJWTs(maskSchemeTokens(target, "/?#&; "))
}

// hasFormByte reports whether text may have a form other than a JWT. It is the fast path
// for the host, the path and the ID of each logged request.
func hasFormByte(text string) bool {
	for i := range len(text) {
		if formBytes[text[i]] {
			return true
		}
	}
	return false
}

var formBytes = [256]bool{'%': true, '@': true, '+': true, ' ': true}

// maxFormDepth is how often the percent signs in a form may be encoded again. It keeps
// the cost of a path with many URLs linear.
const maxFormDepth = 2

// skipEncoded is like [skipByte], but also accepts an escape that was encoded again.
func skipEncoded(s string, i int, c byte, code string) int {
	if i < len(s) && s[i] == c {
		return i + 1
	}
	return encodedAt(s, i, maxFormDepth, code)
}

// maskUserInfo masks the user information of each URL in text, even if the URL is encoded
// or its slashes are merged. Each of terminators ends a URL's authority.
func maskUserInfo(text, terminators string) string {
	if !containsAny(text, "@", "%40", "%2540", "%252540") {
		return text
	}
	var masked strings.Builder
	copied := 0
	for i := 0; i < len(text); i++ {
		start, slash := authorityStart(text, i)
		if start < 0 {
			continue
		}
		end := userInfoEnd(text, start, slash, terminators)
		if end <= start {
			continue
		}
		// One slash also occurs outside URLs, as in /drive/root:/logo@2x.png.
		hasTwoSlashes := strings.Count(decodeForm(text[i:start]), "/") == 2
		if !hasTwoSlashes && !isSecretUserInfo(text[start:end]) {
			continue
		}
		masked.WriteString(text[copied:start])
		masked.WriteString(ReplaceText(text[start:end], Placeholder))
		copied = end
		i = end
	}
	return masked.String() + text[copied:]
}

// isSecretUserInfo reports whether userInfo has a password, or a token for a name.
func isSecretUserInfo(userInfo string) bool {
	userInfo = decodeForm(userInfo)
	return strings.Contains(userInfo, ":") || looksGenerated(userInfo)
}

// decodeForm decodes text as often as [skipEncoded] does.
func decodeForm(text string) string {
	for range maxFormDepth + 1 {
		text = pathnorm.Decode(text)
	}
	return text
}

// authorityStart returns the position after the ":/" or "://" at text[i], and how that
// spells a slash. The position is -1 if there is neither.
func authorityStart(text string, i int) (start int, slash string) {
	afterColon := skipEncoded(text, i, ':', "3a")
	if afterColon < 0 {
		return -1, ""
	}
	start = skipEncoded(text, afterColon, '/', "2f")
	if start < 0 {
		return -1, ""
	}
	return max(start, skipEncoded(text, start, '/', "2f")), text[afterColon:start]
}

// userInfoEnd returns the position of the last "@" in the authority at text[start:], or -1.
// A slash that is encoded more often than the URL's own is a part of the password.
func userInfoEnd(text string, start int, slash, terminators string) int {
	end := -1
	for i := start; i < len(text) && strings.IndexByte(terminators, text[i]) < 0; i++ {
		if next := encodedAt(text, i, maxFormDepth, "2f", "3f", "23"); next-i == len(slash) {
			break
		}
		if skipEncoded(text, i, '@', "40") >= 0 {
			end = i
		}
	}
	return end
}

// maskSchemeTokens masks the token after each "Bearer " or "Basic " in text. Each of
// terminators ends a token.
func maskSchemeTokens(text, terminators string) string {
	if !containsAny(text, " ", "+", "%2") {
		return text
	}
	var masked strings.Builder
	copied := 0
	for i := 0; i < len(text); i++ {
		if text[i]|0x20 != 'b' {
			continue
		}
		start, end := findSchemeToken(text, i, terminators)
		if start < 0 {
			continue
		}
		masked.WriteString(text[copied:start])
		masked.WriteString(ReplaceText(text[start:end], Placeholder))
		copied = end
		i = end - 1
	}
	return masked.String() + text[copied:]
}

// findSchemeToken returns the position of the token after the authentication scheme at
// text[i]. Both results are -1 if there is none.
func findSchemeToken(text string, i int, terminators string) (start, end int) {
	followsEscape := i >= len("%3D") && text[i-len("%3D")] == '%'
	if i > 0 && isLetter(text[i-1]) && !followsEscape {
		return -1, -1
	}
	afterScheme := i + span(text[i:min(len(text), i+len("bearer"))], isLetter)
	isBasic := strings.EqualFold(text[i:afterScheme], "basic")
	if !isBasic && !strings.EqualFold(text[i:afterScheme], "bearer") {
		return -1, -1
	}
	start = skipSpaces(text, afterScheme)
	if start == afterScheme || start == len(text) || !isTokenStart(text[start]) {
		return -1, -1
	}

	space := text[afterScheme:skipSpace(text, afterScheme)]
	word := firstWord(text[start:], space, terminators)
	isWholeValue := startsValue(text[:i]) && !strings.HasPrefix(text[start+len(word):], space)
	switch {
	case isBasic && !encodesPassword(word):
		return -1, -1
	case !isBasic && isPhrase(word, space, isWholeValue):
		return -1, -1
	}
	return start, start + len(before(text[start:], terminators))
}

// firstWord returns text up to space or one of terminators. Other spellings of a space do
// not end the word, because a token in base64 can have a plus sign.
func firstWord(text, space, terminators string) string {
	for i := range len(text) {
		if strings.IndexByte(terminators, text[i]) >= 0 || strings.HasPrefix(text[i:], space) {
			return text[:i]
		}
	}
	return text
}

// maxValueStartBytes is the length of the longest encoding of the ": " before a header's value.
const maxValueStartBytes = len("%25253A%252520")

// startsValue reports whether a segment, a parameter's value, a header's value or a quoted
// text starts after prefix.
func startsValue(prefix string) bool {
	last := decodeForm(prefix[max(len(prefix)-maxValueStartBytes, 0):])
	last = strings.TrimRight(last, " +")
	return last == "" || strings.IndexByte(`/?#&;=:,"'[`, last[len(last)-1]) >= 0
}

// isPhrase reports whether the word after "bearer" and space is ordinary text, as in
// "ring bearer pillow" or the search q=bearer+bonds. As in [HoldsCredential], any word is
// a token if it and the scheme are a whole value.
func isPhrase(word, space string, isWholeValue bool) bool {
	word = decodeForm(word)
	if looksGenerated(word) || hasSecretWord(strings.ToLower(word)) {
		return false
	}
	isSearch := space == "+" && isLabel(word)
	return isSearch || !isWholeValue
}

// isTokenStart reports whether c can start a token, unlike a wildcard or a [Placeholder].
func isTokenStart(c byte) bool { return isBase64URL(c) || strings.IndexByte(".~%", c) >= 0 }

// skipSpaces returns the position after the spaces at text[i], in any spelling of a URL.
func skipSpaces(text string, i int) int {
	for {
		next := skipSpace(text, i)
		if next < 0 {
			return i
		}
		i = next
	}
}

// skipSpace is like [skipSpaces] for one space, and returns -1 if there is none.
func skipSpace(text string, i int) int {
	return max(skipEncoded(text, i, ' ', "20"), skipEncoded(text, i, '+', "2b"))
}

// maxBasicUserBytes limits how much of a token is decoded to find the end of its user name.
const maxBasicUserBytes = 128

// encodesPassword reports whether text starts with USER:PASSWORD in base64. That tells a
// token from the rest of a name such as "Basic Plan".
func encodesPassword(text string) bool {
	token := pathnorm.Decode(text[:min(len(text), maxBasicUserBytes)])
	token = token[:span(token, func(c byte) bool { return isAlphanumeric(c) || c == '+' })]
	decoded, _ := base64.RawStdEncoding.DecodeString(token) //nolint:errcheck // The part before an error is enough.
	user, _, hasPassword := bytes.Cut(decoded, []byte(":"))
	return hasPassword && !bytes.ContainsFunc(user, func(r rune) bool { return r < ' ' || r > '~' })
}
