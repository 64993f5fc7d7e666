package admin

import (
	"cmp"
	"net/http"
	"runtime"
	"runtime/debug"
	"slices"
	"time"

	adminv3 "github.com/envoyproxy/go-control-plane/envoy/admin/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
)

// serveServerInfo serves /server_info as an envoy.admin.v3.ServerInfo message.
// Scripts read its state and version.
func (s *Server) serveServerInfo(w http.ResponseWriter, _ *http.Request) {
	uptime := durationpb.New(time.Since(s.dataSources.StartTime()).Truncate(time.Second))
	node := proto.CloneOf(s.dataSources.Node())
	Redact(node)
	writeProtoJSON(w, &adminv3.ServerInfo{
		Version:            s.versionString(),
		State:              s.envoyServerState(),
		UptimeCurrentEpoch: uptime,
		UptimeAllEpochs:    uptime,
		HotRestartVersion:  hotRestartVersion,
		Node:               node,
		CommandLineOptions: &adminv3.CommandLineOptions{
			Concurrency:       uint32(runtime.GOMAXPROCS(0)),
			LogLevel:          s.loggerLevels.levelName(mainLogger),
			ServiceCluster:    s.dataSources.Node().GetCluster(),
			ServiceNode:       s.dataSources.Node().GetId(),
			ServiceZone:       s.dataSources.Node().GetLocality().GetZone(),
			DisableHotRestart: true,
			DrainStrategy:     adminv3.CommandLineOptions_Immediate,
			Mode:              adminv3.CommandLineOptions_Serve,
		},
	})
}

// versionString returns the version in Envoy's five-part format: revision,
// version, source tree state, build type and TLS library. The last part is the
// Go version.
func (s *Server) versionString() string {
	tree := "Clean"
	info, ok := debug.ReadBuildInfo()
	if ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "vcs.modified", Value: "true"}) {
		tree = "Modified"
	}
	return cmp.Or(s.dataSources.Revision, "0") + "/" + s.dataSources.Version + "/" + tree + "/RELEASE/" +
		runtime.Version()
}

// hotRestartVersion is the value that Envoy reports when hot restart is
// disabled.
const hotRestartVersion = "disabled"
