package waypoint

import (
	"log/slog"
	"maps"
	"os"

	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/waypoint/config"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/xdsclient"

	accesslogv3 "github.com/envoyproxy/go-control-plane/envoy/config/accesslog/v3"
	fileaccesslogv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/file/v3"
)

// DryRun checks which parts of the xDS resources res gowaypoint supports, by
// compiling them without serving traffic. It returns the report of unsupported
// configuration, and a list of each use of an unsupported field. It assumes
// that all secrets exist. Only the Node, Compressors and Extensions fields of c
// are used.
func DryRun(c Config, res config.Resources) (*config.Report, []config.UnsupportedFieldOccurrence, error) {
	s, err := New(Config{
		Node:        c.Node,
		Logger:      slog.New(slog.DiscardHandler),
		Compressors: c.Compressors,
		Extensions:  c.Extensions,
		dryRun:      true,
		// Only Run connects to this target.
		XDS: xdsclient.Config{Target: "localhost:0", Plaintext: true},
	})
	if err != nil {
		return nil, nil, err
	}
	defer s.close()
	options := s.compilerOptions()
	options.CheckSecret = nil
	compile := options.CompileAccessLogs
	options.CompileAccessLogs = func(list []*accesslogv3.AccessLog) ([]filter.AccessLogger, []string, error) {
		return compile(redirectLogsToDevNull(list))
	}
	// As in a running proxy, a Validator drops invalid settings, and makes the
	// compiler validate the filter chains.
	validator := config.NewResourceValidator()
	res.Listeners = maps.Clone(res.Listeners)
	for name, r := range res.Listeners {
		if accepted, errs := validator.ValidateUpdate(config.TypeListener, name, r, config.Resource{}); len(errs) == 0 {
			res.Listeners[name] = accepted
		}
	}
	compiler := config.New(options)
	_, report := compiler.Compile(res)
	return report, compiler.UnsupportedFieldFindings(), nil
}

// redirectLogsToDevNull returns a copy of the access log configurations in list
// in which every file logger writes to [os.DevNull]. A dry run must not open
// the configured paths, because they belong to another machine.
func redirectLogsToDevNull(list []*accesslogv3.AccessLog) []*accesslogv3.AccessLog {
	out := make([]*accesslogv3.AccessLog, len(list))
	for i, l := range list {
		out[i] = l
		var file fileaccesslogv3.FileAccessLog
		if l.GetTypedConfig().UnmarshalTo(&file) != nil {
			continue // not a file logger
		}
		file.Path = os.DevNull
		if a, err := anypb.New(&file); err == nil {
			out[i] = &accesslogv3.AccessLog{
				Name:       l.GetName(),
				Filter:     l.GetFilter(),
				ConfigType: &accesslogv3.AccessLog_TypedConfig{TypedConfig: a},
			}
		}
	}
	return out
}
