package mysql

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/forestall/forestall/internal/db/mysqllogin"
	"github.com/forestall/forestall/internal/lazyregexp"
)

// A standby with a replication filter has the GTIDs of transactions whose changes it has skipped.

var filterName = lazyregexp.New(`^(binlog|replicate)_(wild_)?(do|ignore|rewrite)_`)

// globalFiltersQuery returns MySQL's filters, which are not variables.
const globalFiltersQuery = "SELECT LOWER(filter_name) AS name, filter_rule AS value FROM performance_schema.replication_applier_global_filters"

// filtersIn describes the filters among variables or status columns, or returns "".
func filtersIn(rows ...mysqllogin.Row) string {
	var found []string
	for _, row := range rows {
		for name, value := range row {
			if value != "" && filterName.MatchString(name) {
				found = append(found, name+" = "+value)
			}
		}
	}
	slices.Sort(found)
	return strings.Join(slices.Compact(found), ", ")
}

// filtersSeen describes a filter that the standby has or had, or returns "". A status check cannot write the
// state file, so the filter stays in memory until noteFilters stores it.
func (s *server) filtersSeen(replica mysqllogin.Row) string {
	filters, p := filtersIn(replica), s.running()
	if p == nil || s.r.Filtered != "" {
		return cmp.Or(s.r.Filtered, filters)
	}
	if filters != "" {
		p.filtered.Store(&filters)
	}
	return *cmp.Or(p.filtered.Load(), &filters)
}

// noteFilters stores that a standby has a filter, because its removal does not bring the changes back.
func (s *server) noteFilters(st status) error {
	return s.change(func(r *record) { r.Filtered = cmp.Or(r.Filtered, st.filtered) })
}

// checkUnfiltered keeps a server from replicating with a filter. One that comes from an option file
// would also apply to a new copy.
func (s *server) checkUnfiltered(ctx context.Context) error {
	values, err := s.variables(ctx)
	if !s.r.MariaDB {
		values, err = s.pairs(ctx, globalFiltersQuery)
	}
	if filters := filtersIn(values); filters != "" {
		return misconfigured(fmt.Errorf("the server has the replication filter %s; remove it from the server and its option files", filters))
	}
	return err
}
