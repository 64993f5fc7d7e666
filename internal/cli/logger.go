package cli

import (
	"io"
	"log/slog"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry/accesslog"
)

// newProcessLogger returns the process's logger and the log files that it
// writes to. Logging never blocks, so a stalled log agent cannot stop the
// proxy. Dropped lines are counted, and the count is logged once the output
// accepts lines again.
func newProcessLogger(out io.Writer, asJSON bool, level *slog.LevelVar) (*slog.Logger, *accesslog.Files) {
	var log *slog.Logger
	files := accesslog.NewFiles(accesslog.FileOptions{Stdout: out})
	files.OnLost(func(path string, lines uint64) {
		log.Warn("dropped log lines because the output was blocked or too slow", "file", path, "lines", lines)
	})
	log = newLogger(files.Log(), asJSON, level)
	return log, files
}

// newLogger returns a logger that writes to w, as JSON if asJSON is set
// (--log_as_json) and as plain text otherwise.
func newLogger(w io.Writer, asJSON bool, level *slog.LevelVar) *slog.Logger {
	o := &slog.HandlerOptions{Level: level}
	if asJSON {
		return slog.New(slog.NewJSONHandler(w, o))
	}
	return slog.New(slog.NewTextHandler(w, o))
}

// logLevels maps the level names of Istio's --log_output_level flag to slog
// levels.
var logLevels = map[string]slog.Level{
	"debug": slog.LevelDebug,
	"info":  slog.LevelInfo,
	"warn":  slog.LevelWarn,
	"error": slog.LevelError,
	"fatal": slog.LevelError,
	"none":  slog.LevelError + 100,
}

// parseLogLevel parses the value of --log_output_level, a comma-separated list
// of scope:level items. It returns the level of the default scope, which is set
// by the scope "default" or "all" or by a level without a scope. Other scopes
// are ignored. It also returns the items whose level is invalid.
func parseLogLevel(s string) (level slog.Level, invalid []string) {
	level = slog.LevelInfo // Istio's default
	for item := range strings.SplitSeq(s, ",") {
		item = strings.TrimSpace(item)
		scope, name, ok := strings.Cut(item, ":")
		if !ok {
			scope = "default"
			name = item
		}
		switch known, ok := logLevels[strings.ToLower(name)]; {
		case !ok && item != "":
			invalid = append(invalid, item)
		case ok && (scope == "default" || scope == "all"):
			level = known
		}
	}
	return level, invalid
}
