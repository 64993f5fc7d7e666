package cli

import (
	"io"
	"log/slog"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry/accesslog"
)

// processLog returns the logger of the process and the files behind it. No line is waited for: a log agent that hangs must not stop the
// proxy. What is lost is counted, and said when lines get through again.
func newProcessLogger(out io.Writer, asJSON bool, level *slog.LevelVar) (*slog.Logger, *accesslog.Files) {
	var log *slog.Logger
	files := accesslog.NewFiles(accesslog.FileOptions{Stdout: out})
	files.OnLost(func(path string, lines uint64) {
		log.Warn("dropped log lines because the output was blocked or too slow", "file", path, "lines", lines)
	})
	log = newLogger(files.Log(), asJSON, level)
	return log, files
}

// newLogger writes text, or JSON for --log_as_json, to w.
func newLogger(w io.Writer, asJSON bool, level *slog.LevelVar) *slog.Logger {
	o := &slog.HandlerOptions{Level: level}
	if asJSON {
		return slog.New(slog.NewJSONHandler(w, o))
	}
	return slog.New(slog.NewTextHandler(w, o))
}

// levels are those of Istio's --log_output_level.
var logLevels = map[string]slog.Level{
	"debug": slog.LevelDebug, "info": slog.LevelInfo, "warn": slog.LevelWarn, "error": slog.LevelError,
	"fatal": slog.LevelError,
	"none":  slog.LevelError + 100,
}

// logLevel reads --log_output_level: "scope:level,…", of which the default scope's counts ("default" or "all", or a level alone). wrong are the
// items that name no level.
func parseLogLevel(s string) (level slog.Level, invalid []string) {
	level = slog.LevelInfo // Istio's default
	for item := range strings.SplitSeq(s, ",") {
		item = strings.TrimSpace(item)
		scope, name, ok := strings.Cut(item, ":")
		if !ok {
			scope, name = "default", item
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
