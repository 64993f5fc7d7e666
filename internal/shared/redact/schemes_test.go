package redact

import (
	"bytes"
	"encoding/base64"
	"math/rand/v2"
	"strings"
	"testing"
	"unicode"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
)

func TestBasicTokenWithLongUserIsMasked(t *testing.T) {
	token := base64.StdEncoding.EncodeToString([]byte(strings.Repeat("user", 500) + ":password"))
	if got, want := MaskValue("Basic "+token), "Basic "+Placeholder; got != want {
		t.Errorf("MaskValue() = %.40q, want %q", got, want)
	}
}

// TestSchemeScannerForgetsNothing compares the scanner with one that judges each word in full.
func TestSchemeScannerForgetsNothing(t *testing.T) {
	parts := []string{
		"bearer+", "bearer%20", "Bearer%2520", "bearer%2b", "bearer ", "basic+", "Basic%20", "+", "%20", "%2B", "%", "%25",
		"-", "-", ",", "=", "&", "/", "a", "pillow", "Zx81Qw", "47Lm02", "tok", "%65n", "en", "é", "\xff", "٣", "日", "É",
		"dXNlcj", "pw", "%70w", "0123abcd-4567-89ab", "-cdef-0123456789ab",
	}
	const terminators = "/?#&; "
	random := rand.New(rand.NewPCG(3, 3))
	for range 30_000 {
		var b strings.Builder
		for range random.IntN(14) {
			b.WriteString(parts[random.IntN(len(parts))])
		}
		text := b.String()

		if got, want := looksGenerated(text), looksGeneratedByDefinition(text); got != want {
			t.Fatalf("looksGenerated(%q) = %t, want %t", text, got, want)
		}
		s := schemeScanner{text: text, terminators: terminators}
		for i := 0; i < len(text); i++ {
			fresh := schemeScanner{text: text, terminators: terminators}
			wantStart, wantEnd := fresh.findToken(i)
			if start, end := s.findToken(i); start != wantStart || end != wantEnd {
				t.Fatalf("%q at %d: found the token [%d:%d], want [%d:%d]", text, i, start, end, wantStart, wantEnd)
			}
			i = max(i, wantEnd-1)
		}
	}
}

func looksGeneratedByDefinition(value string) bool {
	isSeparator := func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) }
	for word := range strings.FieldsFuncSeq(value, isSeparator) {
		isMixed := strings.ContainsFunc(word, unicode.IsLetter) && strings.ContainsFunc(word, unicode.IsDigit)
		hasBothCases := strings.ContainsFunc(word, unicode.IsLower) && strings.ContainsFunc(word, unicode.IsUpper)
		isLong := len(word) >= minGeneratedBytes || (hasBothCases && len(word) >= minMixedCaseBytes)
		if isLong && isMixed {
			return true
		}
	}
	return hasUUID(value)
}

func TestEncodesPasswordAgreesWithDecoder(t *testing.T) {
	random := rand.New(rand.NewPCG(4, 4))
	for range 10_000 {
		plain := make([]byte, random.IntN(8))
		for i := range plain {
			plain[i] = "aZ0 ~>?::\x1f\x7f"[random.IntN(11)]
		}
		text := base64.StdEncoding.EncodeToString(plain)
		text = strings.NewReplacer("+", "%2B", "Y", "%59", "j", "%6a").Replace(text)
		text = text[:max(len(text)-random.IntN(3), 0)]

		token := pathnorm.Decode(text)
		token = token[:span(token, func(c byte) bool { return isAlphanumeric(c) || c == '+' })]
		decoded, _ := base64.RawStdEncoding.DecodeString(token) // The part before an error is enough.
		user, _, hasPassword := bytes.Cut(decoded, []byte(":"))
		want := hasPassword && !bytes.ContainsFunc(user, func(r rune) bool { return r < ' ' || r > '~' })
		if got := encodesPassword(text); got != want {
			t.Fatalf("encodesPassword(%q) = %t, want %t", text, got, want)
		}
	}
}

// A bound on what a recognizer examines must not leave a long or late credential visible, and
// must not alter a long ordinary value.
func TestLongCredentialsStayMasked(t *testing.T) {
	const secret = "Zx81Qw47Lm02Pk93"
	long := strings.Repeat("a", 20000)
	for name, value := range map[string]string{
		"a JWT with a long payload":        "eyJhbGciOiJSUzI1NiJ9." + long + "." + secret,
		"a JWT with a long header":         "eyJ" + long + ".e30." + secret,
		"a JWT after long text":            long + ",eyJhbGciOiJSUzI1NiJ9.e30." + secret,
		"a long password in a URL":         "https://ci:" + secret + long + "@repo.example",
		"a bearer token after long text":   long + "%20Bearer%20" + secret,
		"a token with a long plain start":  "use%20Bearer%20" + long + secret,
		"the end of a long bearer token":   "Bearer%20" + secret + long + secret,
		"a token inside a phrase's word":   "ring+bearer+a,Bearer%20" + secret,
		"a token after a judged word":      "ring+bearer+a,bearer%20" + long + "+" + secret,
		"a token after a thousand phrases": strings.Repeat("ring+bearer+pillow+", 1000) + "Bearer+" + secret,
	} {
		if strings.Contains(MaskValue(value), secret) || strings.Contains(MaskCredentials("/?x="+value), secret) {
			t.Errorf("%s is visible", name)
		}
	}
	if target := "/search?q=ring+bearer+pillow&ids=" + strings.Repeat("17,", 7000); MaskCredentials(target) != target {
		t.Error("a long ordinary query is altered")
	}
}

// The repeated spellings have no long word, so a limit on a word's length does not help them.
func BenchmarkSpellings(b *testing.B) {
	const spellings = "bearer+bearer%20bearer%2520bearer%252520bearer%2bbearer%252bbearer%25252bbearer%2Bbearer%252B"
	fill := func(unit string) string { return strings.Repeat(unit, 58000/len(unit)) }
	for _, c := range [][2]string{
		{"escaped-text", fill("ab%20")},
		{"one-long-word", "xx%20" + spellings + fill("a")},
		{"repeated", "xx%20" + fill(spellings+"%20")},
		{"repeated-words", "xx%20" + fill(spellings+strings.Repeat("a", 140)+"-")},
		{"repeated-basic", "xx%20" + fill(strings.ReplaceAll(spellings, "bearer", "basic"))},
		{"one-spelling", fill("a%20bearer%20")},
	} {
		b.Run(c[0], func(b *testing.B) {
			for b.Loop() {
				MaskValue(c[1])
			}
		})
	}
}
