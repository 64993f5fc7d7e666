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
	return MaskJWTs(maskSchemeTokens(maskUserInfo(text, "/?#\" "), "\"\\ \t"))
}

// maskForms is like [MaskValue] for a path with its query, whose separators it keeps.
func maskForms(target string) string {
	// Every logged request comes here, and most have none of these bytes.
	if !containsAny(target, "%", "@", "+", " ") {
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
		masked.WriteString(text[copied:start])
		masked.WriteString(ReplaceText(text[start:end], Placeholder))
		copied = end
		i = end
	}
	return masked.String() + text[copied:]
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
		start := tokenStart(text, i)
		if start < 0 {
			continue
		}
		token := before(text[start:], terminators)
		masked.WriteString(text[copied:start])
		masked.WriteString(ReplaceText(token, Placeholder))
		copied = start + len(token)
		i = copied - 1
	}
	return masked.String() + text[copied:]
}

// tokenStart returns the position of the token after the authentication scheme at text[i],
// or -1 if there is none.
func tokenStart(text string, i int) int {
	followsEscape := i >= len("%3D") && text[i-len("%3D")] == '%'
	if i > 0 && isLetter(text[i-1]) && !followsEscape {
		return -1
	}
	end := i + span(text[i:min(len(text), i+len("bearer"))], isLetter)
	isBasic := strings.EqualFold(text[i:end], "basic")
	if !isBasic && !strings.EqualFold(text[i:end], "bearer") {
		return -1
	}
	start := skipSpaces(text, end)
	hasToken := start > end && start < len(text) && isTokenStart(text[start])
	if !hasToken || (isBasic && !encodesPassword(text[start:])) {
		return -1
	}
	return start
}

// isTokenStart reports whether c can start a token, unlike a wildcard or a [Placeholder].
func isTokenStart(c byte) bool { return isBase64URL(c) || strings.IndexByte(".~%", c) >= 0 }

// skipSpaces returns the position after the spaces at text[i], in any spelling of a URL.
func skipSpaces(text string, i int) int {
	for {
		next := max(skipEncoded(text, i, ' ', "20"), skipEncoded(text, i, '+', "2b"))
		if next < 0 {
			return i
		}
		i = next
	}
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
