//! Determines whether a new plan has replaced or deleted an object whose failures are counted.

use std::sync::Arc;

use pontoon_http::outcomes::Subject;

use super::compilation::Compiled;

impl Compiled {
    /// True if `next` no longer uses this plan's instance of `subject`.
    pub fn is_replaced_in(&self, next: &Self, subject: &Subject) -> bool {
        let plans = [self, next];
        let reports = plans.map(|plan| &*plan.report);
        match subject {
            Subject::Authenticator(name) => {
                let [old, new] = reports.map(|it| Some(&it.middlewares.get(&**name)?.options));
                old != new
            }
            Subject::Server { service, .. } => {
                differ(reports.map(|it| it.services.get(&**service)?.built.as_ref()?.paths()))
            }
            Subject::TcpServer { service, .. } => differ(
                reports.map(|it| it.streams.tcp.services.get(&**service)?.built.as_ref()?.paths()),
            ),
            Subject::UdpServer { service, .. } => {
                differ(reports.map(|it| it.streams.udp.service(service)?.paths()))
            }
            Subject::Router(name) => {
                differ(plans.map(|it| it.memory.routers.get(name)?.entry.clone()))
            }
        }
    }
}

fn differ<T: ?Sized>([old, new]: [Option<Arc<T>>; 2]) -> bool {
    old.is_some_and(|old| new.is_none_or(|new| !Arc::ptr_eq(&old, &new)))
}
