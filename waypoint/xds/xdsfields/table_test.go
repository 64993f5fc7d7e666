package xdsfields

import "testing"

func TestFieldTableSyntaxErrorsAreReported(t *testing.T) {
	for text, want := range map[string]string{
		"[a.B]\nx | honoured": "fields.txt:2: invalid line: expected field | class | " +
			"location or reason",
		"[a.B]\nx | well | why":                   `fields.txt:2: unknown class "well"`,
		"[a.B]\nx | inert | why\nx | inert | why": "fields.txt:3: duplicate entry for a.B.x",
		"[a.B]\nx = 1 | inert | why": "fields.txt:2: a.B.x: a field's default line must come " +
			"before its lines for specific values",
		"[a.B]\n[a.B]": "fields.txt:2: duplicate section [a.B]",
		"secure | a.\n[a.B]\nx | honoured | compiled.X": "",
	} {
		_, err := parseFieldSupportTable(text)
		got := ""
		if err != nil {
			got = err.Error()
		}
		if got != want {
			t.Errorf("parsing %q: error = %q, want %q", text, got, want)
		}
	}
}
