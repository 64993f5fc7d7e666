package cli

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

const cliReferenceIntro = `# Command-line reference

<!-- Generated from the help texts. To update it, run: go test ./internal/cli -run TestCLIReference -update -->

This page contains the ` + "`--help`" + ` text of every command. To set up shell completion, run
` + "`waypoint completion --help`" + `. For the keys of ` + "`-o json`" + `, see the JSON output of the
[cluster commands](cluster-json-output.md) and of [` + "`waypoint authz`" + `](policy-json-output.md).

## Conventions

- Without ` + "`-n`" + `, a command that reads a cluster uses the namespace of the kubeconfig context, and prints it.
  Commands that read only files never use the kubeconfig.
- Name a waypoint (` + "`GATEWAY`) as `NAME`, `deploy/NAME` or `NAMESPACE/NAME`" + `.
- ` + "`waypoint --help` omits `proxy`, `request` and `wait`" + `, which run inside the waypoint's pod.
- Write a Service as ` + "`NAMESPACE/NAME`, `Service/NAMESPACE/NAME`" + ` or its host name.
- Output names a Service as ` + "`NAME.NAMESPACE`" + ` where it comes from a host name, and a plugin as
  ` + "`NAMESPACE.NAME`" + `, as istiod does.
- Write a client as ` + "`NAMESPACE/ACCOUNT`, and standard input as `-f -`" + `.

## Exit codes

| Code | Meaning |
|---|---|
| 0 | The command succeeded. |
| 1 | The command ran and the result is negative: a denied request, a failed check, a lint finding or a difference. |
| 2 | The flags, arguments or input are invalid. ` + "`authz`, `preflight` and `conformance`" +
	` also use 2 when they cannot produce a result. |
| 255 | Any other error, such as an unreachable cluster, or a wrong or closed admin port, as in pilot-agent. |
`

// flagLinePattern matches a flag in a help text. Its groups are the flag with
// its type, its long name, and its description, which may be wrapped.
var flagLinePattern = regexp.MustCompile(`(?m)^ {2,6}((?:-\w, )?(--[\w-]+)(?: \w+)?)  +(.*\n(?: {10,}\S.*\n)*)`)

// TestCLIReference checks that docs/reference/cli.md matches the help texts.
func TestCLIReference(t *testing.T) {
	// A flag that this many commands share is described only once.
	const minShared = 4
	commands := allCommands(newRootCommand())[1:]
	helps, uses := map[string]string{}, map[string]int{}
	row := func(m []string) string {
		return fmt.Sprintf("| `%s` | %s |\n", m[1], strings.Join(strings.Fields(m[3]), " "))
	}
	for _, c := range commands {
		name := c.CommandPath()
		help, code := runCommand(t, append(strings.Fields(name)[1:], "--help")...)
		if code != 0 {
			t.Fatalf("%s --help: exit code %d\n%s", name, code, help)
		}
		helps[name] = help
		for _, m := range flagLinePattern.FindAllStringSubmatch(help, -1) {
			uses[row(m)]++
		}
	}
	var index, sections strings.Builder
	var shared []string
	firstUses := map[string]string{}
	for _, c := range commands {
		name := c.CommandPath()
		fmt.Fprintf(&index, "| [`%s`](#%s) | %s |\n", name, strings.ReplaceAll(name, " ", "-"), c.Short)
		var omitted []string
		help := flagLinePattern.ReplaceAllStringFunc(helps[name], func(line string) string {
			m := flagLinePattern.FindStringSubmatch(line)
			switch {
			case m[2] == "--help":
			// The meaning of --namespace and --output depends on the command.
			case uses[row(m)] < minShared || m[2] == "--namespace" || m[2] == "--output":
				return line
			default:
				omitted, shared = append(omitted, m[2]), append(shared, row(m))
			}
			return ""
		})
		help = emptyFlagGroupPattern.ReplaceAllString(help, "")
		help = strings.TrimSpace(strings.TrimSuffix(strings.TrimSpace(help), "Flags:"))
		help = withoutRepeats(help, name, firstUses)
		fmt.Fprintf(&sections, "\n## %s\n\n```text\n%s\n```\n", name, help)
		if len(omitted) > 0 {
			fmt.Fprintf(&sections, "\n[Shared flags](#shared-flags): `%s`\n", strings.Join(omitted, "`, `"))
		}
	}
	slices.Sort(shared)
	const file = "../../docs/reference/cli.md"
	want := cliReferenceIntro + "\n## Commands\n\n| Command | Purpose |\n|---|---|\n" + index.String() +
		"\n## Shared flags\n\n| Flag | Description |\n|---|---|\n" + strings.Join(slices.Compact(shared), "") +
		sections.String()
	golden.Check(t, file, want)
}

// openingPattern matches the heading or the first sentence of a paragraph.
var openingPattern = regexp.MustCompile(`^(?s:.*?[.:])\s`)

// withoutRepeats returns the help of the named command, in which each long paragraph
// that an earlier command has too refers to that command. firstUses holds the first
// command of each paragraph.
func withoutRepeats(help, name string, firstUses map[string]string) string {
	const minWords = 50 // a shorter paragraph is easier to read again than to look up
	paragraphs := strings.Split(help, "\n\n")
	for i, p := range paragraphs {
		if first := firstUses[p]; first == "" {
			firstUses[p] = name
		} else if len(strings.Fields(p)) >= minWords {
			paragraphs[i] = fmt.Sprintf("%s\nSee %q.", strings.TrimSpace(openingPattern.FindString(p)), first)
		}
	}
	return strings.Join(paragraphs, "\n\n")
}

// emptyFlagGroupPattern matches the heading of a group that has only shared flags.
var emptyFlagGroupPattern = regexp.MustCompile(`(?m)^Flags( for .*)?:\n\n`)
