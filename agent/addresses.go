package agent

// gossipAddress returns where this agent gossips, or "".
func (a *Agent) gossipAddress() string {
	if a.gossip == nil {
		return ""
	}
	return a.gossip.Address()
}
