//! Tests of errors in services and middlewares, and their effect on routers.

use serde_json::json;

use crate::Status;
use crate::testing::{compiled, example};

#[test]
fn error_pages_that_lead_back_to_themselves_are_refused() {
    let mut configuration = example();
    configuration["http"]["middlewares"]["m"] =
        json!({"errors": {"status": ["500"], "service": "pages"}});
    configuration["http"]["services"]["pages"] = configuration["http"]["services"]["s"].clone();
    assert_eq!(compiled(&configuration).report.routers["a@file"].status, Status::Enabled);
    configuration["http"]["services"]["pages"]["middlewares"] = json!(["m"]);
    let report = compiled(&configuration).report;
    assert_eq!(report.routers["a@file"].status, Status::Disabled);
    assert!(
        report.routers["a@file"].errors[0].contains("recursion detected in service:pages@file")
    );
    assert_eq!(report.routers["b@file"].status, Status::Enabled);
}

#[test]
fn services_in_a_circle_are_refused() {
    let mut configuration = example();
    configuration["http"]["services"]["s"] = json!({"weighted": {"services": [{"name": "t"}]}});
    configuration["http"]["services"]["t"] = json!({"weighted": {"services": [{"name": "s"}]}});
    let report = compiled(&configuration).report;
    let error = "could not instantiate service s@file: recursion detected in \
                 service:s@file->service:t@file->service:s@file";
    assert_eq!(report.routers["a@file"].errors, [error]);
    assert_eq!(report.services["t@file"].object.errors, [error]);
}

/// A chain that cannot be used was shown as enabled.
#[test]
fn chains_are_expanded_and_circles_refused() {
    let mut configuration = example();
    configuration["http"]["routers"]["a"]["middlewares"] = json!(["d"]);
    configuration["http"]["middlewares"]["d"] = json!({"chain": {"middlewares": ["c"]}});
    for (parts, error) in [
        (
            json!(["m", "d"]),
            "could not instantiate middleware c@file: recursion detected in \
             middleware:c@file->middleware:d@file->middleware:c@file",
        ),
        (json!(["m", "nope"]), "middleware \"nope@file\" does not exist"),
    ] {
        configuration["http"]["middlewares"]["c"] = json!({"chain": {"middlewares": parts}});
        let report = compiled(&configuration).report;
        assert_eq!(report.routers["a@file"].errors, [error]);
        for name in ["c@file", "d@file"] {
            assert_eq!(report.middlewares[name].errors, [error], "{name}");
            assert_eq!(report.middlewares[name].status, Status::Disabled, "{name}");
        }
    }
    configuration["http"]["middlewares"]["c"] = json!({"chain": {"middlewares": ["m"]}});
    configuration["http"]["middlewares"]["unused"] = json!({"chain": {"middlewares": ["m"]}});
    let report = compiled(&configuration).report;
    assert_eq!(report.routers["a@file"].status, Status::Enabled);
    let parts =
        |name: &str| report.middlewares[name].options.chain.as_ref().unwrap().middlewares.clone();
    assert_eq!((parts("c@file"), parts("unused@file")), (vec!["m@file".into()], vec!["m".into()]));
}

/// Without its router, `/admin` would reach the one that requires no password.
#[test]
fn a_guard_that_lets_nobody_in_keeps_its_router() {
    let mut configuration = example();
    configuration["http"]["middlewares"]["m"] = json!({"basicAuth": {"users": ["ann:plain"]}});
    let report = compiled(&configuration).report;
    assert_eq!(report.routers["a@file"].status, Status::Enabled);
    let guard = &report.middlewares["m@file"];
    assert_eq!(guard.status, Status::Warning);
    assert!(guard.errors[0].starts_with("no user can log in: "), "{:?}", guard.errors);
}
