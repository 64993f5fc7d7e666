package rollout

import (
	"fmt"
	"strings"
)

func formatReport(r *StatusReport) string {
	var b strings.Builder
	for _, c := range r.Checks {
		result := string(c.Result)
		if c.NotChecked {
			result = "unknown"
		}
		fmt.Fprintf(&b, "%s %s: %s\n", result, c.Name, c.Message)
		if c.Hint != "" {
			fmt.Fprintf(&b, "  hint: %s\n", c.Hint)
		}
	}
	return b.String() + formatList("failing", r.FailingServices) + formatList("idle", r.IdleServices)
}

func formatEffects(e *Effects) string {
	return formatList("unsafe", e.Unsafe) + formatList("fix", e.Fixes) + formatList("intended", e.Intended) +
		formatList("lost", e.Lost) + formatList("not checked", e.NotChecked)
}

func formatList(label string, items []string) string {
	var b strings.Builder
	for _, item := range items {
		b.WriteString(label + ": " + item + "\n")
	}
	return b.String()
}
