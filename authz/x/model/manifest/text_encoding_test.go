package manifest

import (
	"encoding/binary"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestReadTextEncodings verifies that the encodings and line endings used on
// Windows give the same result as UTF-8, and that invalid UTF-8 is reported in
// both JSON and YAML.
func TestReadTextEncodings(t *testing.T) {
	text := buildPolicyYAMLWithName("one") + "# ü, 一\n"
	var utf16le, utf16be []byte
	for _, unit := range utf16.Encode([]rune("\ufeff" + text)) {
		utf16le = binary.LittleEndian.AppendUint16(utf16le, unit)
		utf16be = binary.BigEndian.AppendUint16(utf16be, unit)
	}
	for name, data := range map[string][]byte{
		"UTF-8": []byte(text), "with a mark": []byte("\ufeff" + text), "UTF-16 LE": utf16le, "UTF-16 BE": utf16be,
		"CRLF": []byte(strings.ReplaceAll(text, "\n", "\r\n")),
	} {
		set, err := Read([]SourceFile{{Name: "p.yaml", Data: data}}, Options{})
		if err != nil {
			t.Errorf("%s: Read() failed: %v", name, err)
			continue
		}
		if len(set.Policies) != 1 {
			t.Errorf("%s: number of policies = %d, want 1", name, len(set.Policies))
			continue
		}
		if set.Policies[0].Name != "one" {
			t.Errorf(`%s: policy name = %q, want "one"`, name, set.Policies[0].Name)
		}
	}
	if _, err := DecodeText([]byte("k\x00i\x00")); err == nil {
		t.Error("DecodeText() of UTF-16 without a mark succeeded, want an error")
	}
	for _, file := range []string{"p.yaml", "p.json"} {
		_, err := Read([]SourceFile{{Name: file, Data: []byte("{\"kind\": \"caf\xe9\"}")}}, Options{})
		if err == nil || !strings.Contains(err.Error(), "UTF-8") {
			t.Errorf("Read() of %s in Latin-1: error = %v, want one about UTF-8", file, err)
		}
	}
}

// TestYAMLErrorsNameCopyPastedCharacters verifies that errors identify
// characters introduced by copying from an editor or web page. The YAML
// parser's own message does not mention them.
func TestYAMLErrorsNameCopyPastedCharacters(t *testing.T) {
	const policy = "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: a, namespace: " +
		"shop}\nspec:\n  action: DENY\n  rules: [{}]\n"
	for _, c := range []struct{ text, want string }{
		{strings.Replace(policy, "  action", "\taction", 1), "p.yaml:5: document 1: invalid YAML: the line is " +
			"indented with a tab"},
		{strings.Replace(policy, "kind: ", "kind:\u00a0", 1), "p.yaml:2: document 1: invalid YAML: the line contains " +
			"a no-break space"},
		{strings.Replace(policy, "  action", "\u00a0\u00a0action", 1), "p.yaml:5: document 1: invalid YAML: the line " +
			"contains a no-break space"},
		{"```yaml\n" + policy + "```\n", "p.yaml:1: document 1: invalid YAML: the line is a Markdown code fence"},
		// Neither character is the cause.
		{
			"# note:\u00a0see ``` there\n" + strings.Replace(policy, "[{}]", "[{}", 1),
			"p.yaml:6: document 1: invalid YAML: did not find expected",
		},
	} {
		_, err := Read([]SourceFile{{Name: "p.yaml", Data: []byte(c.text)}}, Options{})
		if err == nil || !strings.HasPrefix(err.Error(), c.want) {
			t.Errorf("Read(%q) error =\n%v, want %s", c.text, err, c.want)
		}
	}
}

func TestUndecodableFileIsRejectedWithCause(t *testing.T) {
	const text = "{apiVersion: v1, kind: Namespace, metadata: {name: a}}\n---\n" +
		"{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: p, namespace: a}, spec: {}}\n"
	widened := func(text string, zeros int) string {
		return strings.Join(strings.Split(text, ""), strings.Repeat("\x00", zeros)) + strings.Repeat("\x00", zeros)
	}
	for _, c := range []struct{ file, data, want string }{
		{"p.yaml", widened(text, 1), "save the file as UTF-8"},
		{"p.yaml", "\xff\xfe\x00\x00" + widened(text, 3), "save the file as UTF-8"},
		{"p.yaml", strings.ReplaceAll(text, "\n", "\r"), "a line ends with CR alone"},
		{"p.yaml", strings.Replace(text, "\n", "\r", 2), "a line ends with CR alone"},
		{"kustomization.yaml", widened("namespace: b\n", 1), "save the file as UTF-8"},
	} {
		dir := t.TempDir()
		testutil.WriteFile(t, filepath.Join(dir, "other.yaml"), strings.ReplaceAll(text, "name: p", "name: other"))
		testutil.WriteFile(t, filepath.Join(dir, c.file), c.data)
		set, err := Load([]string{dir}, Options{SkipUnreadable: true})
		report := fmt.Sprint(err)
		if err == nil {
			report = fmt.Sprint(set.SkippedInputs)
		}
		if !strings.Contains(report, c.want) {
			t.Errorf("Load() of %s with %q reports %s, want %q", c.file, c.data, report, c.want)
		}
	}
}

func TestMissingPathIsReportedBeforeAnyWalk(t *testing.T) {
	dir := t.TempDir()
	testutil.WriteFile(t, filepath.Join(dir, "broken.yaml"), "kind: [")
	_, err := Load([]string{dir, "GET"}, Options{})
	if got := fmt.Sprint(err); !strings.Contains(got, "GET") || strings.Contains(got, "broken.yaml") {
		t.Errorf("Load() = %v, want only an error for GET", err)
	}
}
