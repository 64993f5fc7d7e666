package manifest

import (
	"reflect"
	"testing"
)

// fastParserTestCases maps YAML streams to whether parseStreamFast accepts
// them. For an accepted stream, its result must equal that of
// parseEachDocument.
var fastParserTestCases = map[string]bool{
	"a: 1\n---\nb: [x, y]\n":                        true,
	"# first\n---\n---\n\n# none\n---\na: 1\n---\n": true,
	"---\r\na: |\r\n  text\r\n---\r\nb: 2\r\n":      true,
	"a:\n# why\n- b: 1\n# end\n---\nc:\n- d\n":      true,
	"a: &x 1\n---\nb: *x\n":                         false,
	"a: 1\n...\nb: 2\n":                             false,
	"a: 1\n%YAML 1.1\n---\nb: 2\n":                  false,
	"a: 1\rb: 2\n---\nc: 3\n":                       false,
	"a: 1\n--- {b: 2}\n":                            false,
	"a: \"x\n---\ny\"\n":                            false,
	"a: 1\na: 2\n---\nb: 1\n":                       false,
	"a: 1\n---\n! \n":                               false,
	"a: 1\n---\nnull\n":                             false,
}

func TestFastAndSlowYAMLParsingAgree(t *testing.T) {
	for text, quick := range fastParserTestCases {
		if got := checkFastAndSlowParsersAgree(t, text); got != quick {
			t.Errorf("%q uses the fast parser = %v, want %v", text, got, quick)
		}
	}
}

func FuzzStream(f *testing.F) {
	for text := range fastParserTestCases {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) { checkFastAndSlowParsersAgree(t, text) })
}

func checkFastAndSlowParsersAgree(t *testing.T, text string) (quick bool) {
	t.Helper()
	got := parseStreamFast("f", []byte(text))
	if got == nil {
		return false
	}
	want, errs := parseEachDocument("f", []byte(text))
	if len(errs) > 0 || !reflect.DeepEqual(got, want) {
		t.Errorf("fast parse of %q =\n%+v\nwant the slow parser's\n%+v, %v", text, got, want, errs)
	}
	return true
}
