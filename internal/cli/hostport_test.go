package cli

import (
	"bytes"
	"context"
	"strings"
	"testing"
)

// TestParseAddresses verifies the address forms that all commands accept.
func TestParseAddresses(t *testing.T) {
	for text, want := range map[string]string{
		"127.0.0.1:15000": "127.0.0.1:15000", "localhost:1": "localhost:1", ":15000": "127.0.0.1:15000",
		"15000": "127.0.0.1:15000", "http://localhost:2/": "localhost:2",
		"HTTP://localhost:2": "localhost:2", "[::1]:3": "[::1]:3", "::1": "[::1]:9", "[::1]": "[::1]:9",
		"waypoint.shop": "waypoint.shop:9", "10.0.0.1": "10.0.0.1:9", " a:1 ": "a:1",
		"": "", "a:b": "", "a:70000": "", "a b": "", "http://": "", "user@host:1": "", "a/b:1": "",
	} {
		if got, err := parseHostPort(text, 9); got != want || (err == nil) != (want != "") {
			t.Errorf("parseHostPort(%q) = %q, %v; want %q", text, got, err, want)
		}
	}
	for text, want := range map[string]string{
		"localhost:15000": "http://localhost:15000", "http://localhost:15000/": "http://localhost:15000",
		"15000": "http://127.0.0.1:15000",
		"http://localhost:8001/api/v1/pods/waypoint:15000/proxy/": "http://localhost:8001/api/v1/pods/waypoint:15000/proxy", "https://admin.example": "https://admin.example",
	} {
		if got, err := parseBaseURL(text, 15000); got != want || err != nil {
			t.Errorf("parseBaseURL(%q) = %q, %v; want %q", text, got, err, want)
		}
	}
	for text, want := range map[string]string{
		":8080": ":8080", "8080": "127.0.0.1:8080", "[::]:80": "[::]:80", "::1": "[::1]:8080",
	} {
		if got, err := parseListenAddress(text, 8080); got != want || err != nil {
			t.Errorf("to listen at %q: %q, %v; want %q", text, got, err, want)
		}
	}
}

// TestUsageErrorsExitWithCode2 verifies that an invalid command line exits with
// code 2 and prints a message that names the problem or points to the help.
func TestUsageErrorsExitWithCode2(t *testing.T) {
	for line, want := range map[string]string{
		"nonsense":                     `unknown command "nonsense"`,
		"--nope":                       `Run "waypoint --help" for usage`,
		"demo --nope":                  `Run "waypoint demo --help" for usage`,
		"demo extra":                   `"extra" is not a manifest file`,
		"demo --listen a:b":            `--listen: invalid address "a:b"`,
		"demo --backend cart=x/y":      `--backend cart: invalid address "x/y"`,
		"preflight a b":                `Run "waypoint preflight --help" for usage`,
		"request GET":                  `Run "waypoint request --help" for usage`,
		"request --debug-port 1 GET x": "--debug-port 1",
		"version -o yaml":              "must be text or json",
		"top --interval 1ms":           "at least 100ms",
		"top --admin a:b":              "--admin",
		"wait --url a:b":               "--url",
		"tap --admin a:b":              "--admin",
		"conformance --waypoint a:b":   "--waypoint",
		"apply --canary 10% extra":     `Run "waypoint apply --help" for usage`,
		"authz check --nope":           "unknown flag: --nope",
	} {
		var out bytes.Buffer
		root := newRootCommand()
		root.SetArgs(strings.Fields(line))
		root.SetOut(&out)
		root.SetErr(&out)
		if code := execute(context.Background(), root); code != 2 || !strings.Contains(out.String(), want) {
			t.Errorf("waypoint %s: exit code %d, want 2, and %q in\n%s", line, code, want, &out)
		}
	}
}

func TestVersionFlag(t *testing.T) {
	outputOf := func(arg string) string {
		var out bytes.Buffer
		root := newRootCommand()
		root.SetArgs([]string{arg})
		root.SetOut(&out)
		if code := execute(context.Background(), root); code != 0 {
			t.Errorf("exit code of %s = %d, want 0", arg, code)
		}
		return out.String()
	}
	flag, command := outputOf("--version"), outputOf("version")
	if flag != command || !strings.HasPrefix(flag, "gowaypoint "+version) {
		t.Errorf("--version printed %q and version printed %q, want the same version line", flag, command)
	}
}
