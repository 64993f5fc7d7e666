// Package consoletest runs the command-line examples in a Markdown file and
// verifies their output.
//
// A fenced block defines a file if the preceding line ends with a file name and
// a colon, or if a file name follows the block's language, where readers do not
// see it. Later examples can read the file:
//
//	This is `policies/cart.yaml`:
//
//	```yaml
//	apiVersion: ...
//	```
//
// A block with the language "console" contains commands and their output, with
// standard output and standard error interleaved:
//
//	```console
//	$ waypoint authz check -f policies/ --path /cart
//	ALLOW: ...
//	$ echo $?
//	0
//	```
//
// Commands run in the test's process. Shell quoting is supported, but few other
// shell features are: "cat <file> |" before a command supplies its standard
// input, "> <file>" after it redirects its standard output, and "echo $?"
// prints the previous command's exit code. A command that is not followed by
// "echo $?" must exit with 0 or 1, the codes for a positive or negative result.
// All blocks of a Markdown file share one working directory.
package consoletest

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// A MainFunc runs the program under test with args, which exclude the program's
// name, and returns its exit code.
type MainFunc func(args []string, stdin io.Reader, stdout, stderr io.Writer) int

// Run runs the console examples in the given Markdown file in a temporary
// directory. It fails the test if their output differs from the output shown in
// the file. If update is true, it rewrites the file with the actual output
// instead. The function main implements the command named program.
func Run(t *testing.T, file, program string, main MainFunc, update bool) {
	t.Helper()
	file, err := filepath.Abs(file)
	if err != nil {
		t.Fatal(err)
	}
	raw, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	t.Chdir(t.TempDir())
	r := &exampleRunner{program: program, main: main}
	got, err := r.runMarkdown(string(raw))
	if err != nil {
		t.Fatalf("running the examples in %s: %v", filepath.Base(file), err)
	}
	switch {
	case got == string(raw):
	case update:
		if err := os.WriteFile(file, []byte(got), 0o600); err != nil {
			t.Fatal(err)
		}
	default:
		t.Errorf("output of the examples differs from %s (run with -update to rewrite it):\n%s",
			filepath.Base(file), firstDifference(got, string(raw)))
	}
}

// firstDifference describes the first line at which got and want differ.
func firstDifference(got, want string) string {
	a, b := strings.Split(got, "\n"), strings.Split(want, "\n")
	for i := range min(len(a), len(b)) {
		if a[i] != b[i] {
			return fmt.Sprintf("line %d:\n got: %s\nwant: %s", i+1, strings.Join(a[i:min(i+8, len(a))], "\n      "),
				strings.Join(b[i:min(i+8, len(b))], "\n      "))
		}
	}
	return "one is longer than the other"
}

type exampleRunner struct {
	program      string
	main         MainFunc
	lastExitCode int
	// unchecked is the last command, unless "echo $?" has printed its exit
	// code.
	unchecked string
}

// runMarkdown runs the examples in text and returns text with the expected
// output replaced by the actual output.
func (r *exampleRunner) runMarkdown(text string) (string, error) {
	var out, block strings.Builder
	fence, info, before := "", "", ""
	for i, line := range strings.SplitAfter(text, "\n") {
		mark, rest, isFence := parseCodeFence(line)
		switch {
		case fence == "" && isFence:
			fence = mark
			info = rest
			m := fileNamePattern.FindStringSubmatch(before)
			if m != nil && !strings.Contains(info, " ") && info != "console" {
				info += " " + m[1]
			}
			out.WriteString(line)
		case fence != "" && isFence && rest == "" && mark == fence:
			body, err := r.runBlock(info, block.String())
			if err != nil {
				return "", fmt.Errorf("block before line %d: %w", i+1, err)
			}
			out.WriteString(body + line)
			block.Reset()
			fence = ""
		case fence != "":
			block.WriteString(line)
		default:
			if strings.TrimSpace(line) != "" {
				before = strings.TrimSpace(line)
			}
			out.WriteString(line)
		}
	}
	if fence != "" {
		return "", errors.New("a block does not end")
	}
	return out.String(), r.checkLastExitCode()
}

// fileNamePattern matches a Markdown line that ends with a file name in
// backquotes and a colon. The next code block holds that file's contents.
var fileNamePattern = regexp.MustCompile("`([^`\\s]+\\.[a-z]+)`:$")

func parseCodeFence(line string) (mark, info string, ok bool) {
	for _, mark := range []string{"````", "```"} {
		if rest, found := strings.CutPrefix(line, mark); found {
			return mark, strings.TrimSpace(rest), true
		}
	}
	return "", "", false
}

func (r *exampleRunner) runBlock(info, body string) (string, error) {
	language, name, named := strings.Cut(info, " ")
	switch {
	case language == "console":
		return r.runConsoleBlock(body)
	case named:
		if !filepath.IsLocal(name) {
			return "", fmt.Errorf("file name %q leads elsewhere", name)
		}
		if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
			return "", err
		}
		return body, os.WriteFile(name, []byte(body), 0o600)
	}
	return body, nil
}

// runConsoleBlock runs the commands in body and returns them, each followed by
// its output.
func (r *exampleRunner) runConsoleBlock(body string) (string, error) {
	var out strings.Builder
	lines := strings.SplitAfter(body, "\n")
	for i := 0; i < len(lines); i++ {
		command, ok := strings.CutPrefix(lines[i], "$ ")
		if !ok {
			continue // skip the previously recorded output
		}
		out.WriteString(lines[i])
		for strings.HasSuffix(command, "\\\n") && i+1 < len(lines) {
			i++
			out.WriteString(lines[i])
			command = strings.TrimSuffix(command, "\\\n") + lines[i]
		}
		printed, err := r.runCommand(strings.TrimSpace(command))
		if err != nil {
			return "", fmt.Errorf("%s: %w", strings.TrimSpace(command), err)
		}
		if printed != "" && !strings.HasSuffix(printed, "\n") {
			printed += "\n"
		}
		out.WriteString(printed)
	}
	return out.String(), nil
}

// checkLastExitCode returns an error if the most recent example command in a
// Markdown page failed unexpectedly. Exit codes 0 and 1 are always accepted. A
// higher code is accepted only if the page shows it with "echo $?" after the
// command.
func (r *exampleRunner) checkLastExitCode() error {
	if r.unchecked != "" && r.lastExitCode > 1 {
		return fmt.Errorf("%s: exit code %d; write `$ echo $?` after it if that is meant",
			r.unchecked, r.lastExitCode)
	}
	r.unchecked = ""
	return nil
}

func (r *exampleRunner) runCommand(command string) (string, error) {
	if command == "echo $?" {
		r.unchecked = ""
		return fmt.Sprintln(r.lastExitCode), nil
	}
	if err := r.checkLastExitCode(); err != nil {
		return "", err
	}
	words, err := splitShellWords(command)
	if err != nil {
		return "", err
	}
	var stdin io.Reader = strings.NewReader("")
	if len(words) > 3 && words[0] == "cat" && words[2] == "|" {
		data, err := os.ReadFile(words[1])
		if err != nil {
			return "", err
		}
		stdin = bytes.NewReader(data)
		words = words[3:]
	}
	if len(words) == 0 || words[0] != r.program {
		return "", fmt.Errorf("not a command that can be run here; %s, `cat … | %s` and `echo $?` are",
			r.program, r.program)
	}
	var into string
	if n := len(words); n > 2 && words[n-2] == ">" {
		into = words[n-1]
		words = words[:n-2]
	}
	var out, file bytes.Buffer
	stdout := io.Writer(&out)
	if into != "" {
		stdout = &file
	}
	r.lastExitCode = r.main(words[1:], stdin, stdout, &out)
	r.unchecked = command
	if into != "" {
		if err := os.WriteFile(into, file.Bytes(), 0o600); err != nil {
			return "", err
		}
	}
	return out.String(), nil
}

// splitShellWords splits line into words as a shell would. It handles single
// and double quotes, but no escapes or expansions.
func splitShellWords(line string) ([]string, error) {
	var words []string
	var word strings.Builder
	inWord, quote := false, rune(0)
	for _, c := range line {
		switch {
		case quote != 0 && c == quote:
			quote = 0
		case quote != 0:
			word.WriteRune(c)
		case c == '\'' || c == '"':
			quote = c
			inWord = true
		case c == ' ' || c == '\t' || c == '\n':
			if inWord {
				words = append(words, word.String())
			}
			word.Reset()
			inWord = false
		default:
			word.WriteRune(c)
			inWord = true
		}
	}
	if quote != 0 {
		return nil, errors.New("a quote does not end")
	}
	if inWord {
		words = append(words, word.String())
	}
	return words, nil
}
