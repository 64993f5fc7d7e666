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
