package admin

import (
	"fmt"
	"log/slog"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
)

// A logLevel pairs an Envoy log level name with its slog level.
type logLevel struct {
	name      string
	slogLevel slog.Level
}

// logLevels lists Envoy's log levels and their slog equivalents, most verbose
// first. Levels that slog lacks, such as trace, get numeric values beyond
// slog's four standard levels.
var logLevels = []logLevel{
	{"trace", slog.LevelDebug - 4}, {"debug", slog.LevelDebug}, {"info", slog.LevelInfo}, {"warning", slog.LevelWarn},
	{"error", slog.LevelError}, {"critical", slog.LevelError + 4}, {"off", math.MaxInt32},
}

// envoyLoggerNames lists Envoy's loggers. istioctl checks that a name is in
// this list before it sets the level.
var envoyLoggerNames = strings.Fields(
	`admin alternate_protocols_cache assert aws backtrace basic_auth cache_filter client compression
	config conn_handler connection credential_injector decompression dns dynamic_forward_proxy envoy_bug
	ext_authz ext_proc file filter forward_proxy geolocation golang grpc happy_eyeballs hc
	health_checker http http2 hystrix init io jwt kafka key_value_store lua main matcher misc mongo
	multi_connection oauth2 pool quic quic_stream rate_limit_quota rbac rds redis rocketmq router
	runtime secret stats tap tcp testing thrift tracing udp upstream wasm websocket`)

// mainLogger is the logger whose level /server_info reports.
const mainLogger = "main"

// loggerLevels holds a level for each of Envoy's logger names. gowaypoint has a
// single log, whose level is the most verbose of these. Setting one logger to
// debug therefore enables all debug output. The admin endpoint still shows the
// levels as they were set.
type loggerLevels struct {
	mu             sync.Mutex
	effectiveLevel *slog.LevelVar
	levels         map[string]logLevel
}

func newLoggerLevels(out *slog.LevelVar) *loggerLevels {
	l := &loggerLevels{effectiveLevel: out, levels: make(map[string]logLevel, len(envoyLoggerNames))}
	at := logLevels[len(logLevels)-1]
	for _, level := range slices.Backward(logLevels) {
		if level.slogLevel >= out.Level() {
			at = level
		}
	}
	for _, name := range envoyLoggerNames {
		l.levels[name] = at
	}
	return l
}

// A logLevelChange sets the level of one logger, or of all loggers if logger is
// empty.
type logLevelChange struct{ logger, level string }

// applyChanges applies all of the changes, or none of them if one is invalid.
func (l *loggerLevels) applyChanges(changes []logLevelChange) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	levels := maps.Clone(l.levels)
	for _, c := range changes {
		level, err := levelByName(c.level)
		if err != nil {
			return err
		}
		if _, known := levels[c.logger]; !known && c.logger != "" {
			return fmt.Errorf("unknown logger %q", c.logger)
		}
		for name := range levels {
			if c.logger == "" || c.logger == name {
				levels[name] = level
			}
		}
	}
	l.levels = levels
	if len(changes) > 0 {
		finest := logLevels[len(logLevels)-1].slogLevel
		for _, level := range l.levels {
			finest = min(finest, level.slogLevel)
		}
		l.effectiveLevel.Set(finest)
	}
	return nil
}

func (l *loggerLevels) levelName(logger string) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.levels[logger].name
}

// String returns the levels in the response format of POST /logging.
func (l *loggerLevels) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	var b strings.Builder
	b.WriteString("active loggers:\n")
	for _, name := range envoyLoggerNames {
		b.WriteString("  " + name + ": " + l.levels[name].name + "\n")
	}
	b.WriteString("\n")
	return b.String()
}

func levelByName(name string) (logLevel, error) {
	if name == "warn" {
		name = "warning" // Istio's spelling
	}
	for _, l := range logLevels {
		if l.name == name {
			return l, nil
		}
	}
	return logLevel{}, fmt.Errorf("unknown level %q", name)
}
