package redact

import (
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
)

// This file masks the credentials that are recognized by their form alone: a JWT, the
// user information of a URL and, with schemes.go, the token after an authentication scheme.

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
		decoded := pathnorm.Decode(text)
		if len(decoded) == len(text) {
			break
		}
		text = decoded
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
