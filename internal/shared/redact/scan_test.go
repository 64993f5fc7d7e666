package redact

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"
)

// These expressions define what the scanners find.
var (
	encodedQueryDefinition = regexp.MustCompile(`(?s)(%(?:25)*(?:3[fF]|23)).*?(?:=|%(?:25)*3[dD])`)
	separatorDefinition    = regexp.MustCompile(`[/;\\]|%(?:25)?(?:2[fF]|3[bBfF]|5[cC]|23)`)
	jwtDefinition          = regexp.MustCompile(`eyJ[\w-]{8,}(?:=|%3[Dd])*(?:(?:\.|%2[Ee])[\w-]*(?:=|%3[Dd])*){2,}`)
	labelDefinition        = regexp.MustCompile(`^[-_.:,=\x00]*(?:` + word + `(?:[-_.:,=\x00]+` + word + `)*[-_.:,=\x00]*)?$`)
	uuidDefinition         = regexp.MustCompile(`[[:xdigit:]]{8}(?:-[[:xdigit:]]{4}){3}-[[:xdigit:]]{12}`)
	userInfoDefinition     = userInfoPattern()
	assignmentDefinition   = regexp.MustCompile(`([\w.-]+)(?:\\?["']\s*:|:\s|=)`)
)

func checkScanners(t *testing.T, text string) {
	expect := func(scanner string, got, want any) {
		if fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("%s(%q) = %v, want %v", scanner, text, got, want)
		}
	}
	wantMark := []int{-1, -1}
	if match := encodedQueryDefinition.FindStringSubmatchIndex(text); match != nil {
		wantMark = match[2:]
	}
	start, end := encodedQueryMark(text)
	expect("encodedQueryMark", []int{start, end}, wantMark)
	expect("MaskJWTs", MaskJWTs(text), jwtDefinition.ReplaceAllLiteralString(text, Placeholder))
	expect("isLabel", isLabel(text), len(text) <= maxLabelBytes && labelDefinition.MatchString(text))
	expect("hasUUID", hasUUID(text), uuidDefinition.MatchString(text))
	expect("hasUserInfo", hasUserInfo(text), userInfoDefinition.MatchString(text))

	var gotSeparators, gotAssignments [][]int
	for start, end := range pathSeparators(text) {
		gotSeparators = append(gotSeparators, []int{start, end})
	}
	expect("pathSeparators", gotSeparators, separatorDefinition.FindAllStringIndex(text, -1))
	for a := range assignments(text) {
		gotAssignments = append(gotAssignments, []int{a.start, a.end, a.start, a.start + len(a.name)})
	}
	expect("assignments", gotAssignments, assignmentDefinition.FindAllStringSubmatchIndex(text, -1))
}

func TestScannersMatchTheirDefinitions(t *testing.T) {
	parts := []string{
		"%", "25", "%25", "%3f", "%3F", "3d", "%3D", "%23", "%2f", "%2E", "%5C", "%3b", "=", ".", ".", "/", ";", `\`,
		`"`, "'", ":", " ", "\n", "eyJ", "eyJhbGciOiJS", "a", "b-c", "é",
		"A", "XYZ", "abcdef", "7", "-", "://", "@", "0123abCD-4567", "-89ab-cdef-", "0123456789ab", "0123abcd-4567-89ab-cdef-",
	}
	random := rand.New(rand.NewPCG(1, 1))
	for range 20_000 {
		var text strings.Builder
		for range random.IntN(12) {
			text.WriteString(parts[random.IntN(len(parts))])
		}
		checkScanners(t, text.String())
	}
}

func FuzzScanners(f *testing.F) {
	f.Add(`/a%253Fb%3D{"token" :1};eyJhbGciOiJSUzI1NiJ9.e30%2Ec2ln=`)
	f.Fuzz(checkScanners)
}

func BenchmarkCraftedPaths(b *testing.B) {
	const size = 58_000
	for name, path := range map[string]string{
		"parameters": "/s?" + strings.Repeat("aB=&", size/4),
		"values":     "/s?" + strings.Repeat("aB=c&", size/5),
		"json":       "/s?v=" + strings.Repeat(`a":`, size/3),
		"jwt":        "/s?v=" + strings.Repeat("eyJ", size/3),
		"escapes":    strings.Repeat("/%c3%89", size/7) + "%3B%252f",
		"labels":     strings.Repeat("/key=a-b-c-d-e-f-g-h", size/20),
		"keys":       strings.Repeat("/key=a", size/6),
		"long key":   "/ab_key=" + strings.Repeat("abcdef-", size/7),
		"phrases":    "/s?q=" + strings.Repeat("a+bearer+", size/9),
		"schemes":    "/s?q=" + strings.Repeat("a+bearer%20b+bearer+", size/20),
		"near URLs":  strings.Repeat("/a:/b@c", size/7),
		"segments":   strings.Repeat("/a_key=1", size/8),
	} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				MaskCredentials(path)
				Path(path)
			}
		})
	}
}

// TestMessageIndexFindsEachOccurrence compares the index with a plain search.
func TestMessageIndexFindsEachOccurrence(t *testing.T) {
	random := rand.New(rand.NewPCG(2, 2))
	randomText := func(length int) string {
		text := make([]byte, length)
		for i := range text {
			text[i] = "aab-"[random.IntN(4)]
		}
		return string(text)
	}
	for range 2000 {
		text, word := randomText(random.IntN(maxMessageBytes+len("…")+1)), randomText(1+random.IntN(8))
		standsAlone := random.IntN(2) == 0
		var got, want positionSet
		for start := range len(text) {
			rest, found := strings.CutPrefix(text[start:], word)
			isEmbedded := (start > 0 && text[start-1] != '-') || (rest != "" && rest[0] != '-')
			if found && (!standsAlone || !isEmbedded) {
				want.add(start + len(word) - 1)
			}
		}
		index := newMessageIndex(text)
		if index.find(word, standsAlone, &got); got != want {
			t.Fatalf("find(%q, %t) in %q = %x, want %x", word, standsAlone, text, got, want)
		}
	}
}

func BenchmarkCraftedMessages(b *testing.B) {
	const size = 58_000
	for name, c := range map[string]struct{ message, header, value string }{
		"ordinary": {"gRPC status 5 no such order", "authorization", "Bearer " + strings.Repeat("x", 800)},
		"cookies":  {strings.Repeat("no more stores ", 40), "cookie", strings.Repeat("a=%20ore+; ", size/11)},
		"repeats":  {strings.Repeat("a", 599), "x-words", strings.Repeat("aaaa ", size/5)},
	} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				m := NewMessage(c.message)
				m.RemoveHeader(c.header, c.value)
				_ = m.String()
			}
		})
	}
}
