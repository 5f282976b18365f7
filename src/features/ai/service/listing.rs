//! Lists a caller's files or batches: the accounts' lists, one after the other, without the objects of others.

use ::http::Method;
use pontoon_ai_formats::json::{self, text};
use pontoon_ai_formats::references::Kind;
use pontoon_ai_formats::{Failure, Format};
use pontoon_http::Response;
use serde_json::{Value, json};

use super::Ai;
use super::objects::{Operation, no_account};
use super::target::Target;
use crate::body;
use crate::objects::id::is_sealed;
use crate::objects::{Access, Sealer};

/// Of one account, for one request.
const PAGES_MAX: usize = 200;

/// The page that the client wants.
#[derive(Default)]
struct Page {
    limit: usize,
    /// Objects in one request to the provider: the most that it allows.
    batch: usize,
    /// The query parameter of the cursor.
    parameter: String,
    cursor: String,
    /// With `page`, whose tokens are opaque: the object within the provider's page at which to resume.
    resume_at: String,
    /// Anthropic's filter by id.
    ids: Vec<String>,
    filters: Vec<(String, String)>,
    objects: Vec<Value>,
    /// Set once there is an object beyond the limit.
    next: Option<String>,
}

impl Page {
    fn new(operation: &Operation<'_>) -> Result<Self, Failure> {
        let (limit, batch, parameter) = match (operation.dialect, operation.collection) {
            (Format::Messages, _) => (20, 1000, "after_id"),
            (_, "/files") => (10_000, 10_000, "after"),
            _ => (20, 100, "after"),
        };
        let mut page = Self { limit, batch, parameter: parameter.to_owned(), ..Self::default() };
        for (name, value) in operation.query.iter().cloned() {
            match name.as_str() {
                "limit" => {
                    let limit = value.parse::<usize>().ok().filter(|it| (1..=batch).contains(it));
                    page.limit = limit.ok_or_else(|| {
                        Failure::invalid(format!("`limit` must be from 1 to {batch}"))
                    })?;
                }
                "after" | "after_id" | "before_id" | "page" => {
                    (page.parameter, page.cursor) = (name, value);
                }
                "ids" | "ids[]" => page.ids.push(value),
                _ => page.filters.push((name, value)),
            }
        }
        page.limit = page.limit.max(page.ids.len());
        Ok(page)
    }

    fn is_backward(&self) -> bool {
        self.parameter == "before_id"
    }

    fn query(&self) -> Vec<(String, String)> {
        let mut query = self.filters.clone();
        query.push(("limit".to_owned(), self.batch.to_string()));
        if !self.cursor.is_empty() {
            query.push((self.parameter.clone(), self.cursor.clone()));
        }
        query
    }

    /// Moves the cursor behind the provider's `list`, whose last object in reading order is `last`. False at the end.
    fn advance(&mut self, list: &Value, last: &str) -> bool {
        let next = match list["next_page"].as_str().filter(|_| !self.is_backward()) {
            Some(token) => {
                "page".clone_into(&mut self.parameter);
                token
            }
            None if list["has_more"] == true => last,
            None => "",
        };
        std::mem::replace(&mut self.cursor, next.to_owned()) != next && !next.is_empty()
    }

    fn response(mut self, dialect: Format) -> Response {
        if self.is_backward() {
            self.objects.reverse();
        }
        let [first, last] = [self.objects.first(), self.objects.last()].map(|it| it?.get("id"));
        let mut list = json!({"object": "list", "data": self.objects, "first_id": first, "last_id": last, "has_more": self.next.is_some()});
        if dialect == Format::Messages {
            json::set(&mut list, "next_page", self.next);
        }
        body::answer(body::JSON, list.to_string())
    }
}

impl Ai {
    pub(super) async fn list(
        &self,
        operation: &Operation<'_>,
        mut access: Access,
    ) -> Result<Response, Failure> {
        if !access.has_owner() && !self.allows_listing {
            let message = "a list needs an API key, or the service's `allowListing`";
            return Err(Failure::new(403, "listing_not_allowed", message));
        }
        let (mut page, mut targets) = (Page::new(operation)?, self.accounts(operation, &access));
        if page.is_backward() {
            targets.reverse();
        }
        if is_sealed(&page.cursor) {
            page.cursor = access.require(&page.cursor)?.map_or_default(|it| it.raw);
            targets = targets
                .into_iter()
                .skip_while(|it| Some(it.account.id) != access.required)
                .collect();
            if let Some(position) = page
                .cursor
                .strip_prefix("page_")
                .and_then(|it| serde_json::from_str::<(String, String, String)>(it).ok())
            {
                (page.parameter, page.cursor, page.resume_at) = position;
            }
        }
        self.gateway.objects.catch_up().await;
        let (mut rejection, mut is_listed) = (Err(no_account()), false);
        for target in targets {
            let has_raw_cursor = access.required.is_none() && !page.cursor.is_empty();
            match self.scan(operation, &access, target, &mut page).await? {
                None => is_listed = true,
                Some(mut response) => {
                    Sealer::new(&access, &target.account, None, None)
                        .response(&mut response)
                        .await?;
                    // The provider has no such list, or the cursor is another account's.
                    let is_elsewhere = match response.status().as_u16() {
                        404 => has_raw_cursor || page.cursor.is_empty(),
                        status => status == 400 && has_raw_cursor,
                    };
                    if !is_elsewhere {
                        return Ok(response);
                    }
                    rejection = Ok(response);
                }
            }
            if page.next.is_some() {
                break;
            }
        }
        if !is_listed {
            return rejection;
        }
        self.record_all(operation, &access, &page.objects).await;
        Ok(page.response(operation.dialect))
    }

    /// Fills `page` from one account. Returns the provider's response if that is an error.
    async fn scan(
        &self,
        operation: &Operation<'_>,
        access: &Access,
        target: &Target,
        page: &mut Page,
    ) -> Result<Option<Response>, Failure> {
        // No cursor names the end of a list, so going backward into an account reads all of it forward.
        let from_end = page.is_backward() && page.cursor.is_empty();
        if from_end {
            let (batch, filters) = (page.batch, page.filters.clone());
            let mut all = Page {
                limit: usize::MAX,
                batch,
                filters,
                parameter: "after_id".to_owned(),
                ..Page::default()
            };
            let rejection = self.read_pages(operation, access, target, &mut all).await?;
            page.objects.extend(all.objects.into_iter().rev());
            page.next = (page.objects.len() > page.limit).then(String::new);
            page.objects.truncate(page.limit);
            return Ok(rejection);
        }
        self.read_pages(operation, access, target, page).await
    }

    async fn read_pages(
        &self,
        operation: &Operation<'_>,
        access: &Access,
        target: &Target,
        page: &mut Page,
    ) -> Result<Option<Response>, Failure> {
        for _ in 0..PAGES_MAX {
            let outgoing =
                operation.outgoing(target, Method::GET, operation.collection, &page.query())?;
            let mut response = target.fetch(&operation.origin, outgoing, operation.dialect).await?;
            if !response.status().is_success() {
                return Ok(Some(response));
            }
            let list = &json::parse(&body::of_response(&mut response).await?).map_err(|error| {
                Failure::broken(format!("the provider's list is invalid: {error}"))
            })?;
            let mut objects: Vec<_> = json::items(&list["data"]).iter().collect();
            if page.is_backward() {
                objects.reverse();
            }
            let resume_at = std::mem::take(&mut page.resume_at);
            let start = objects.iter().position(|it| it["id"] == resume_at).unwrap_or(0);
            for object in objects.iter().skip(start) {
                let Some(mut shown) = self.visible(access, target, object)? else { continue };
                if !page.ids.is_empty() && !page.ids.iter().any(|id| json::get(&shown, "id") == id)
                {
                    continue;
                }
                if page.objects.len() == page.limit {
                    let position =
                        format!("page_{}", json!([page.parameter, page.cursor, object["id"]]));
                    page.next = Some(
                        Sealer::new(access, &target.account, None, None)
                            .id(&position, Kind::Object),
                    );
                    return Ok(None);
                }
                operation.redirect_results(&mut shown);
                page.objects.push(shown);
            }
            if !page.advance(list, objects.last().map_or("", |it| text(&it["id"]))) {
                page.cursor.clear();
                return Ok(None);
            }
        }
        Err(Failure::broken(format!(
            "the account's list has more than {PAGES_MAX} pages; retrieve objects by their ids"
        )))
    }

    /// An object of a provider's list as the caller may see it.
    fn visible(
        &self,
        access: &Access,
        target: &Target,
        listed: &Value,
    ) -> Result<Option<Value>, Failure> {
        let issued = self.gateway.objects.issued(text(&listed["id"]));
        if issued.is_empty() {
            return Ok(self.allows_listing.then(|| listed.clone()));
        }
        for id in issued {
            if let Some(object) = access.open(&id)
                && access.account_of(&object) == Some(target.account.id)
                && (self.allows_listing || object.has_owner())
            {
                let mut sealer = Sealer::new(access, &target.account, Some(&object), None);
                let mut shown = json::parse(&sealer.text(listed.to_string().into())?)?;
                json::set(&mut shown, "id", id);
                return Ok(Some(shown));
            }
        }
        Ok(None)
    }
}
