package waypoint

import (
	"log/slog"
	"os"

	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/waypoint/config"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/xdsclient"

	accesslogv3 "github.com/envoyproxy/go-control-plane/envoy/config/accesslog/v3"
	fileaccesslogv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/file/v3"
)

// DryRun compiles a configuration as a waypoint with that node would, and serves nobody. Secrets count as being there. The findings are those of
// the report, part by part. Of c only Node, Compression and Extensions matter.
func DryRun(c Config, res config.Resources) (*config.Report, []config.FieldFinding, error) {
	s, err := New(Config{
		Node: c.Node, Logger: slog.New(slog.DiscardHandler), Compressors: c.Compressors,
		Extensions: c.Extensions, dryRun: true,
		XDS: xdsclient.Config{Target: "localhost:0", Plaintext: true}, // never asked: only Run does that
	})
	if err != nil {
		return nil, nil, err
	}
	defer s.close()
	options := s.compilerOptions()
	options.CheckSecret = nil
	compile := options.CompileAccessLogs
	options.CompileAccessLogs = func(list []*accesslogv3.AccessLog) ([]filter.AccessLog, []string, error) {
		return compile(redirectToDevNull(list))
	}
	compiler := config.New(options)
	_, report := compiler.Compile(res)
	return report, compiler.Findings(), nil
}

// nowhere returns loggers without their files, which are those of another machine.
func redirectToDevNull(list []*accesslogv3.AccessLog) []*accesslogv3.AccessLog {
	out := make([]*accesslogv3.AccessLog, len(list))
	for i, l := range list {
		out[i] = l
		var file fileaccesslogv3.FileAccessLog
		if l.GetTypedConfig().UnmarshalTo(&file) != nil {
			continue // it is of another kind
		}
		file.Path = os.DevNull
		if a, err := anypb.New(&file); err == nil {
			out[i] = &accesslogv3.AccessLog{
				Name: l.GetName(), Filter: l.GetFilter(),
				ConfigType: &accesslogv3.AccessLog_TypedConfig{TypedConfig: a},
			}
		}
	}
	return out
}
