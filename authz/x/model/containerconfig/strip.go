// Package containerconfig removes the settings that no policy can see from manifests,
// templates and Helm values.
//
// The API of this package may change in any release.
package containerconfig

import (
	"encoding/json"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

var (
	// entryPattern captures the key and the rest of a line of YAML, JSON or HCL.
	entryPattern = lazyregexp.New(`^[ \t-]*"?(\w+)"? *[:=] *(.*)`)
	// settingPattern matches the keys of settings that no policy can see.
	settingPattern = lazyregexp.New(`^((?i:\w*image\w*)|tag|newTag|digest|pullPolicy|replicas|replicaCount|` +
		`\w+Probe|volumes|volumeMounts|envFrom|args|command|interval)$`)
	// updatePattern matches an image or a version anywhere in a line, and captures its key.
	updatePattern = lazyregexp.New(`\b(image|tag|replicas)\\?"? *[:=] *\\?["']?[\w./:@+-]+["']?|` +
		`\b(version|appVersion|targetRevision)\\?"? *[:=] *\\?["']?[v<>=~^ ]*\d+\.[\w.*+-]+["']?`)
)

// Strip returns document without comments, versions and the settings
// that no policy can see, such as images and resource limits. A setting stays if matters
// is true for its key and text. The document need not parse, and the result is only
// for comparing and searching.
func Strip(document []byte, matters func(key, text string) bool) string {
	var value any
	if json.Unmarshal(document, &value) == nil {
		document, _ = yaml.Marshal(value) // sorts the keys; decoded JSON always encodes
	}
	var lines []string
	for line := range strings.Lines(string(document)) {
		// A comment that starts with #@ is a directive of ytt.
		if text := strings.TrimSpace(line); text != "" && (text[0] != '#' || strings.HasPrefix(text, "#@")) {
			lines = append(lines, strings.TrimRight(line, " \t\r\n"))
		}
	}
	return strings.Join(dropSettings(lines, matters), "\n")
}

// dropSettings removes settings from lines, and the keys that have nothing else.
func dropSettings(lines []string, matters func(key, text string) bool) (kept []string) {
	field := "" // A Helm parameter or a JSON patch names it in the line before its value.
	for len(lines) > 0 {
		line, column, end := lines[0], indentOf(lines[0]), 1
		for end < len(lines) && indentOf(lines[end]) > column {
			end++
		}
		block, text := lines[1:end], strings.Join(lines[:end], "\n")
		lines = lines[end:]
		if isItem(line) { // The item remains if its first key does not.
			kept = append(kept, line[:column])
		}
		var key, value string
		if m := entryPattern().FindStringSubmatch(line); m != nil {
			key, value = m[1], m[2]
		}
		// "env: prod" may turn on a policy, and a kustomization has a list of resources.
		isSetting := settingPattern().MatchString(key) || (key == "env" && (value == "" || value[0] == '[' || value[0] == '{')) ||
			(key == "resources" && (strings.HasPrefix(value, "{") || (value == "" && len(block) > 0 && !isItem(block[0]))))
		path := strings.FieldsFunc(field, func(c rune) bool { return strings.ContainsRune(`./["'`, c) })
		isParameter := key == "value" &&
			!slices.ContainsFunc(path, func(key string) bool { return matters(key, text) }) &&
			(slices.ContainsFunc(path, settingPattern().MatchString) || strings.Contains(field, "resources."))
		field = ""
		if key == "name" || key == "path" {
			field = value
		}
		if (isSetting && !matters(key, text)) || isParameter {
			if len(lines) > 0 && strings.ContainsAny(value, "[{") && strings.Trim(lines[0], " \t]},") == "" {
				lines = lines[1:] // It closes the block.
			}
			continue
		}
		line = updatePattern().ReplaceAllStringFunc(line[column:], func(update string) string {
			if m := updatePattern().FindStringSubmatch(update); matters(m[1]+m[2], update) {
				return update
			}
			return ""
		})
		if rest := dropSettings(block, matters); rest != nil || (line != "" && (len(block) == 0 || line != key+":")) {
			kept = append(append(kept, strings.Repeat(" ", column)+line), rest...)
		}
	}
	return kept
}

func indentOf(line string) int { return len(line) - len(strings.TrimLeft(line, " \t-")) }

func isItem(line string) bool { return strings.Contains(line[:indentOf(line)], "-") }
