// Package sim keeps the released import path of the simulator behind `forestall simulate`,
// which is in internal/analysis/simulator. The packages below sim, except backtest, are
// test harnesses.
package sim

import (
	"context"
	"time"

	"github.com/forestall/forestall/internal/analysis/simulator"
)

// Aliases for the types of package [simulator].
type (
	Answer   = simulator.Answer
	Config   = simulator.Config
	Fault    = simulator.Fault
	Kind     = simulator.Kind
	Life     = simulator.Life
	Means    = simulator.FaultDescription
	Place    = simulator.Place
	Question = simulator.Question
	Rule     = simulator.Rule
	Share    = simulator.Share
	Stats    = simulator.Stats
	Story    = simulator.Scenario
	World    = simulator.World
)

// Constants re-exported from package [simulator].
const (
	AgentFrozen    = simulator.AgentFrozen
	AgentKilled    = simulator.AgentKilled
	AgentRestarted = simulator.AgentRestarted
	AnyKilled      = simulator.AnyKilled
	AnyStopped     = simulator.AnyStopped
	Blackout       = simulator.Blackout
	BothFrozen     = simulator.BothFrozen
	CancelByHand   = simulator.ManualCancel
	CutFromPeers   = simulator.CutFromPeers
	CutFromServer  = simulator.CutFromServer
	DeafToServer   = simulator.InboundCutFromServer
	DiskFills      = simulator.DiskFills
	DiskFull       = simulator.DiskFull
	DiskSlow       = simulator.DiskSlow
	EpochForgotten = simulator.NoEpochCheck
	FailoverByHand = simulator.ManualFailover
	FileChanged    = simulator.SpecChanged
	GuardFrozen    = simulator.GuardianFrozen
	GuardKilled    = simulator.GuardianKilled
	Held           = simulator.AutomationPaused
	HostFrozen     = simulator.HostFrozen
	HostPaused     = simulator.HostPaused
	HostileAgent   = simulator.HostileAgent
	Island         = simulator.Island
	LeaderCut      = simulator.LeaderCut
	LeaderFrozen   = simulator.LeaderFrozen
	LeaderLost     = simulator.LeaderLost
	MoveByHand     = simulator.ManualSwitchover
	NoGate         = simulator.NoStartupWriteBlock
	NoMate         = simulator.NoBackupGuardian
	NotBinding     = simulator.PeerGrantsIgnored
	NotReplayed    = simulator.NotReplayed
	OnlyRequested  = simulator.FenceWithoutStop
	PowerCut       = simulator.PowerCut
	RestartByHand  = simulator.ManualRestart
	RouterStuck    = simulator.RouterStuck
	ServerDisk     = simulator.ServerDisk
	ServersGone    = simulator.ServersGone
	StockStart     = simulator.ExternalStart
	Upgraded       = simulator.Upgraded
	WildNetwork    = simulator.UnreliableNetwork
	WriterKilled   = simulator.WriterKilled
	WriterStopped  = simulator.WriterStopped
)

// Generate calls [simulator.Generate].
func Generate(seed uint64, episodes int) Story {
	return simulator.Generate(seed, episodes)
}

// Rules calls [simulator.Rules].
func Rules() []Rule {
	return simulator.Rules()
}

// Draw calls [simulator.GenerateBursts].
func Draw(seed uint64, scenes int, gap time.Duration) Story {
	return simulator.GenerateBursts(seed, scenes, gap)
}

// Alone calls [simulator.Alone].
func Alone() []Means {
	return simulator.Alone()
}

// WhatIf calls [simulator.WhatIf].
func WhatIf(ctx context.Context, q Question, progress func(done, all int)) ([]Answer, error) {
	return simulator.WhatIf(ctx, q, progress)
}

// New calls [simulator.New].
func New(cfg Config) *World {
	return simulator.New(cfg)
}

// Years calls [simulator.Years].
func Years(ctx context.Context, q Question, years int, progress func(done, all int)) (Life, error) {
	return simulator.Years(ctx, q, years, progress)
}
