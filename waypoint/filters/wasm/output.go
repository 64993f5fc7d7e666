package wasm

import (
	"log/slog"
	"strings"
)

// SDKs report a panic on standard output or standard error, or at the critical
// log level, and then trap. Such output is held until the callback returns,
// because only then is it known whether it describes a failure.

// maxHeldOutputBytes limits the output that an instance holds. It has room for
// a panic's stack trace. More output is logged as if the callback had failed.
const maxHeldOutputBytes = 64 << 10

type heldOutput struct {
	level slog.Level
	text  string
}

// An outputWriter receives a plugin's standard output or standard error.
type outputWriter struct {
	in    *moduleInstance
	level slog.Level
}

func (w outputWriter) Write(b []byte) (int, error) {
	in := w.in
	if len(b) > 0 {
		in.output = append(in.output, heldOutput{w.level, string(b)})
		in.outputBytes += len(b)
	}
	if in.isStartingUp || in.outputBytes > maxHeldOutputBytes {
		in.flushOutput(!in.isStartingUp)
	}
	return len(b), nil
}

// flushOutput logs the held output. If the callback has failed, it removes the
// values of the current request.
func (in *moduleInstance) flushOutput(failed bool) {
	log := func(level slog.Level, text string) {
		if text = strings.TrimRight(text, "\n"); text != "" {
			in.plugin.log.Log(in, level, "wasm log: "+text)
		}
	}
	var joined strings.Builder // a value can be split between two writes
	for i, o := range in.output {
		if !failed {
			log(o.level, o.text)
			continue
		}
		joined.WriteString(o.text)
		if i+1 == len(in.output) || in.output[i+1].level != o.level {
			for line := range strings.Lines(joined.String()) {
				log(o.level, in.redact(line))
			}
			joined.Reset()
		}
	}
	in.output = nil
	in.outputBytes = 0
}

// redact returns text without the values of the request that the plugin is
// handling, if any.
func (in *moduleInstance) redact(text string) string {
	switch s := in.currentStream; {
	case s == nil:
		return text
	case s.synchronous:
		return s.exchange.Redact(text)
	default:
		return s.exchange.Seen.Redact(text)
	}
}
